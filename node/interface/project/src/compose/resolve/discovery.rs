//! Finds a project's files, directory, variables and name, from the arguments and the `COMPOSE_*` variables.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::loader::FileSet;
use super::malformed;
use crate::compose::ProjectArgs;
use crate::compose::keys::Findings;
use crate::compose::variables::{Variables, read_env_file};
use crate::terminal::error::CliError;
use crate::terminal::input::{read_edited, unix_text};

/// The files that are looked for, in this order. Compose swaps the last two, but a project must keep its file.
pub const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];
const OVERRIDE_NAMES: [&str; 4] =
    ["compose.override.yaml", "compose.override.yml", "docker-compose.override.yaml", "docker-compose.override.yml"];

/// None if no file is named or found.
pub fn files(args: &ProjectArgs, findings: &Findings) -> Result<Option<FileSet>, CliError> {
    if let Some(file) = &args.submitted {
        let (text, mut variables) = (unix_text(file.env.as_deref().unwrap_or_default()), Variables::default());
        read_env_file(&text, &[], &mut variables.0, findings).map_err(malformed(Path::new(".env")))?;
        return Ok(Some(FileSet { paths: vec![FILE_NAMES[0].into()], directory: "/".into(), variables }));
    }
    let mut variables = Variables::of_process();
    let env_files =
        if args.env_file.is_empty() { variables.list("COMPOSE_ENV_FILES", ",") } else { args.env_file.clone() };
    let start = directory(args, &args.files)?;
    let reads_default = env_files.is_empty() && !variables.is_on("COMPOSE_DISABLE_ENV_FILE");
    if reads_default || !env_files.is_empty() {
        add_variables(&mut variables, &env_files, &start, findings)?;
    }
    let listed = variables.list("COMPOSE_FILE", variables.get("COMPOSE_PATH_SEPARATOR").unwrap_or(":"));
    let named = [args.files.clone(), listed].into_iter().find(|paths| !paths.is_empty());
    let Some(paths) = named.or_else(|| search(&start, findings)) else { return Ok(None) };
    let directory = directory(args, &paths)?;
    if reads_default && directory != start {
        add_variables(&mut variables, &[], &directory, findings)?;
    }
    Ok(Some(FileSet { paths, directory, variables }))
}

fn directory(args: &ProjectArgs, files: &[PathBuf]) -> Result<PathBuf, CliError> {
    let parent = files.first().and_then(|file| file.parent()).filter(|parent| !parent.as_os_str().is_empty());
    let directory = args.project_directory.as_deref().or(parent).unwrap_or(Path::new("."));
    directory.canonicalize().map_err(CliError::file("find", directory))
}

/// The default file and its override. Unlike Compose it does not look further up, where `down` could find another project.
fn search(directory: &Path, findings: &Findings) -> Option<Vec<PathBuf>> {
    let first = |names: [&'static str; 4]| {
        let mut found = names.into_iter().filter(|name| directory.join(name).exists());
        let first = found.next()?;
        found.for_each(|other| findings.note(format!("{other} is not read, because {first} is there too")));
        Some(first)
    };
    let (file, mut overrides) = (first(FILE_NAMES)?, OVERRIDE_NAMES);
    overrides.sort_by_key(|name| name.split('.').next() != file.split('.').next());
    Some([file].into_iter().chain(first(overrides)).map(|name| directory.join(name)).collect())
}

/// Adds the variables that are not set yet from these files, or else from the directory's `.env`.
pub fn add_variables(
    variables: &mut Variables,
    files: &[PathBuf],
    directory: &Path,
    findings: &Findings,
) -> Result<(), CliError> {
    let default = Some(directory.join(".env")).filter(|path| files.is_empty() && path.is_file());
    let mut defined = BTreeMap::new();
    for path in files.iter().chain(&default) {
        read_env_file(&read_edited(path)?, &[&variables.0], &mut defined, findings).map_err(malformed(path))?;
    }
    defined.append(&mut variables.0);
    variables.0 = defined;
    Ok(())
}

/// A name that the user gives must be valid. The file's or directory's is made so.
pub fn project_name(given: Option<&str>, in_file: Option<String>, directory: &Path) -> Result<String, String> {
    let normalised = |name: &str| {
        let allowed = name.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c), "");
        allowed.trim_start_matches(['_', '-']).to_owned()
    };
    let in_file = in_file.as_deref().map(normalised).filter(|name| !name.is_empty());
    let of_directory = || normalised(&directory.file_name().unwrap_or_default().to_string_lossy());
    let name = given.map(str::to_owned).or(in_file).unwrap_or_else(of_directory);
    if godwit_options::is_name(&name) && name == normalised(&name) {
        return Ok(name);
    }
    if name.is_empty() {
        return Err("the project has no name: add `name:` to the file, or give one as `--project-name` does".to_owned());
    }
    Err(format!(
        "`{name}` is no project name: give one of lower-case letters, digits, `_` and `-` with `--project-name`"
    ))
}
