//! Loads a list of Compose files into one tree, and follows their `include` and `extends`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use serde_json::{Value, json};

use super::document::Document;
use super::merge::{merge, remove_redefined};
use super::yaml::{self, Node};
use super::{absolute, complete, discovery, entries_at, items, long_form, malformed};
use crate::compose::budget::{DEPTH_MAX, INCLUDES_MAX, SERVICES_MAX};
use crate::compose::keys::{Findings, Keys};
use crate::compose::variables::Variables;
use crate::terminal::error::CliError;
use crate::terminal::input::read_edited;

/// The files of a project or of one `include`, with the directory of their relative paths, and their variables.
pub struct FileSet {
    pub paths: Vec<PathBuf>,
    pub directory: PathBuf,
    pub variables: Variables,
}

pub struct Loader<'a> {
    findings: &'a Findings,
    /// Each file is read once, as standard input must be.
    parsed: BTreeMap<PathBuf, Vec<Rc<Node>>>,
    /// The files that `extends` has named in the present document.
    extended: BTreeMap<PathBuf, Rc<Document>>,
    /// The files and services that are being resolved, the outermost first.
    chain: Vec<String>,
    includes: usize,
}

impl<'a> Loader<'a> {
    pub fn new(findings: &'a Findings) -> Self {
        Self { findings, parsed: BTreeMap::new(), extended: BTreeMap::new(), chain: Vec::new(), includes: 0 }
    }

    /// The last `name` in the files.
    pub fn name(&mut self, files: &FileSet) -> Result<Option<String>, CliError> {
        for path in files.paths.iter().rev() {
            if let Some(name) = self.parse(path)?.iter().rev().find_map(|root| root.get("name")?.text()) {
                return files.variables.substitute(name, self.findings).map(Some).map_err(malformed(path));
            }
        }
        Ok(None)
    }

    pub fn load(&mut self, files: &FileSet) -> Result<Value, CliError> {
        let mut tree = json!({});
        for path in &files.paths {
            self.enter(path.display().to_string()).map_err(malformed(path))?;
            for root in self.parse(path)? {
                let mut document = self.expand(&root, &files.directory, &files.variables).map_err(malformed(path))?;
                self.include(&mut document, path, files)?;
                self.extend_services(&mut document, path, &files.variables)?;
                document.clear(&mut tree, &[]);
                merge(&mut tree, document.tree, &[]);
                check_services(&tree).map_err(malformed(path))?;
            }
            self.chain.pop();
        }
        for (_, service) in entries_at(&mut tree, "services") {
            remove_redefined(service, "");
            complete::from_files(service, files, self.findings).map_err(malformed(&files.paths[0]))?;
        }
        Ok(tree)
    }

    /// Parses a text as the file at a path.
    pub fn add(&mut self, path: &Path, text: &str) -> Result<(), CliError> {
        let documents = self.findings.budget.spend(text.len()).and_then(|()| yaml::parse(text));
        self.parsed.insert(path.to_owned(), documents.map_err(malformed(path))?);
        Ok(())
    }

    fn parse(&mut self, path: &Path) -> Result<Vec<Rc<Node>>, CliError> {
        if !self.parsed.contains_key(path) {
            self.findings.allow_path("copy the service that `extends` names").map_err(malformed(path))?;
            self.add(path, &read_edited(path)?)?;
        }
        Ok(self.parsed[path].clone())
    }

    fn expand(&self, root: &Node, directory: &Path, variables: &Variables) -> Result<Document, String> {
        let mut document = Document::expand(root, variables, self.findings)?;
        check_services(&document.tree)?;
        long_form::rewrite(&mut document.tree, directory, self.findings)?;
        Ok(document)
    }

    fn enter(&mut self, link: String) -> Result<(), String> {
        if let Some(first) = self.chain.iter().position(|earlier| *earlier == link) {
            return Err(format!("`extends` or `include` forms a cycle: {}, {link}", self.chain[first..].join(", ")));
        }
        if self.chain.len() > DEPTH_MAX {
            return Err(format!("`extends` and `include` are nested more deeply than the limit of {DEPTH_MAX} levels"));
        }
        self.chain.push(link);
        Ok(())
    }

    /// Adds the definitions of the included projects. The document's own override them.
    fn include(&mut self, document: &mut Document, path: &Path, outer: &FileSet) -> Result<(), CliError> {
        for item in items(document.tree["include"].take()) {
            self.findings.allow_path("copy the services that `include` names").map_err(malformed(path))?;
            self.includes += 1;
            if self.includes > INCLUDES_MAX {
                return Err(malformed(path)(format!("include: the limit is {INCLUDES_MAX} projects")));
            }
            let mut included = self.load(&self.included_files(item, path, outer)?)?;
            document.clear(&mut included, &[]);
            for section in ["services", "volumes", "networks", "configs", "secrets"] {
                merge(&mut included[section], document.tree[section].take(), &[section]);
                document.tree[section] = included[section].take();
            }
            check_services(&document.tree).map_err(malformed(path))?;
        }
        Ok(())
    }

    fn included_files(&self, item: Value, path: &Path, outer: &FileSet) -> Result<FileSet, CliError> {
        let mut keys = Keys::new("include".to_owned(), long_form::wrapped(item, "path"), self.findings);
        let named = ["path", "env_file", "project_directory"].map(|key| keys.texts(key));
        if named[0].is_empty() || named[0].iter().any(|path| path.contains("://") || path.starts_with("git@")) {
            return Err(malformed(path)("include: `path` must name local files; download a remote project".to_owned()));
        }
        let [paths, env_files, mut directory] =
            named.map(|paths| paths.iter().map(|path| absolute(path, &outer.directory)).collect::<Vec<_>>());
        let directory = directory.pop().unwrap_or_else(|| absolute("..", &paths[0]));
        let mut variables = outer.variables.clone();
        discovery::add_variables(&mut variables, &env_files, &directory, self.findings)?;
        Ok(FileSet { paths, directory, variables })
    }

    fn extend_services(&mut self, document: &mut Document, path: &Path, variables: &Variables) -> Result<(), CliError> {
        self.extended.clear();
        let extending =
            entries_at(&mut document.tree, "services").filter(|(_, service)| service.get("extends").is_some());
        for name in extending.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            document.tree["services"][&name] = self.service(&name, document, path, variables)?;
        }
        Ok(())
    }

    /// A service of a document, merged into the one that it extends.
    fn service(
        &mut self,
        name: &str,
        document: &Document,
        path: &Path,
        variables: &Variables,
    ) -> Result<Value, CliError> {
        let found = document.tree["services"].get(name).ok_or_else(|| format!("it has no service `{name}` to extend"));
        let mut service = found.and_then(|service| self.findings.budget.copy(service)).map_err(malformed(path))?;
        let extends = service.as_object_mut().and_then(|keys| keys.remove("extends"));
        let Some(extends) = extends.filter(|extends| !extends.is_null()) else { return Ok(service) };
        let mut extends = Keys::new(format!("services.{name}.extends"), extends, self.findings);
        let parent = extends.text("service").ok_or_else(|| format!("services.{name}.extends: `service` is missing"));
        let parent = parent.map_err(malformed(path))?;
        self.enter(format!("{name} of {}", path.display())).map_err(malformed(path))?;
        let mut base = match extends.text("file").map(PathBuf::from) {
            Some(file) => {
                let other = self.extended_file(&file, variables)?;
                self.service(&parent, &other, &file, variables)?
            }
            None => self.service(&parent, document, path, variables)?,
        };
        self.chain.pop();
        document.clear(&mut base, &["services", name]);
        merge(&mut base, service, &["services", name]);
        Ok(base)
    }

    fn extended_file(&mut self, path: &Path, variables: &Variables) -> Result<Rc<Document>, CliError> {
        if !self.extended.contains_key(path) {
            let document = match &self.parse(path)?[..] {
                [root] => self.expand(root, &absolute("..", path), variables),
                _ => Err("a file that `extends` names must have one YAML document".to_owned()),
            };
            self.extended.insert(path.to_owned(), Rc::new(document.map_err(malformed(path))?));
        }
        Ok(Rc::clone(&self.extended[path]))
    }
}

fn check_services(tree: &Value) -> Result<(), String> {
    match &tree["services"] {
        Value::Object(services) if services.len() > SERVICES_MAX => {
            Err(format!("services: there are {}, and the limit is {SERVICES_MAX}", services.len()))
        }
        Value::Object(_) | Value::Null => Ok(()),
        _ => Err("services: expected a mapping".to_owned()),
    }
}
