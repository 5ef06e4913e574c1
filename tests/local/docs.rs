//! Checks the manual: its links, anchors and repository paths exist, the index lists every page, the README is short and
//! repeats the measured figures exactly, the default suite tests every page, and no page for users names a rules version.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::tracked;

const README: &str = "README.md";

/// The manual's index. Each page in the first column of its tables has a row of tests in [`TESTING`].
const INDEX: &str = "docs/README.md";

/// The page with the figures that the README repeats.
const FIGURES: &str = "docs/performance/handoff.md";

/// The page whose table names the default suite's tests of each page.
const TESTING: &str = "docs/testing/README.md";

/// The README is an entry point; the rest belongs in `docs/`.
const README_LINES_MAX: usize = 120;

/// A word in code that begins with one of these directories names a path in the repository.
const TOP_DIRECTORIES: [&str; 10] =
    [".cargo/", ".ci/", ".config/", "deploy/", "docs/", "ledger/", "node/", "protocol/", "sim/", "tests/"];

/// The pages and directories that may name a rules version. All others describe a new mesh.
const MAY_NAME_RULES: [&str; 4] =
    ["docs/compatibility.md", "docs/architecture.md", "docs/proof-format.md", "docs/testing/"];

/// The texts of the pages, by their paths from the repository's root.
type Pages = BTreeMap<String, String>;

/// What a Markdown page defines and refers to. References carry their line numbers.
#[derive(Default)]
struct Page {
    anchors: BTreeSet<String>,
    links: Vec<(usize, String)>,
    paths: Vec<(usize, String)>,
}

impl Page {
    fn parse(text: &str) -> Self {
        let (mut page, mut is_fenced, mut is_code) = (Self::default(), false, false);
        for (number, line) in (1..).zip(text.lines()) {
            if line.trim_start().starts_with("```") {
                is_fenced = !is_fenced;
            } else if is_fenced {
                page.code(number, line);
            } else {
                page.heading(line);
                // A code span may continue on the next line, but not in the next paragraph.
                is_code &= !line.is_empty();
                for (index, part) in line.split('`').enumerate() {
                    is_code ^= index > 0;
                    if is_code { page.code(number, part) } else { page.prose(number, part) }
                }
            }
        }
        page
    }

    /// Adds a heading's anchor as GitHub derives it. Repeated headings are numbered from 1.
    fn heading(&mut self, line: &str) {
        let Some(title) = line.strip_prefix('#').and_then(|rest| rest.trim_start_matches('#').strip_prefix(' ')) else {
            return;
        };
        let kept = title.trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        let slug = kept.collect::<String>().to_lowercase().replace(' ', "-");
        let (mut anchor, mut repeats) = (slug.clone(), 0);
        while !self.anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }

    /// Collects the relative targets of inline links and of link definitions.
    fn prose(&mut self, number: usize, text: &str) {
        let inline = text.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
        let defined = text.strip_prefix('[').and_then(|rest| rest.split_once("]: ")).map(|(_, target)| target.trim());
        let relative = inline.chain(defined).filter(|target| !target.contains(':'));
        self.links.extend(relative.map(|target| (number, target.to_owned())));
    }

    /// Collects repository paths, except for patterns.
    fn code(&mut self, number: usize, text: &str) {
        let is_path = |word: &&str| TOP_DIRECTORIES.iter().any(|top| word.starts_with(top));
        let paths = text.split_whitespace().filter(is_path).filter(|word| !word.contains(['*', '{', '<']));
        self.paths.extend(paths.map(|path| (number, path.trim_end_matches([',', ';', ':', ')', '.']).to_owned())));
    }
}

/// The path from the root that a link on `page` leads to; none if it leaves the repository.
fn resolve(page: &str, target: &str) -> Option<String> {
    if target.is_empty() {
        return Some(page.to_owned());
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// Everything that is wrong with the pages. `exists` tells whether the repository has a path.
fn problems(texts: &Pages, exists: impl Fn(&str) -> bool) -> Vec<String> {
    let pages: BTreeMap<&str, Page> = texts.iter().map(|(name, text)| (name.as_str(), Page::parse(text))).collect();
    let (mut problems, mut linked) = (Vec::new(), BTreeMap::<&str, Vec<&str>>::new());
    for (name, page) in &pages {
        for (line, link) in &page.links {
            let (file, anchor) = link.split_once('#').map_or((link.as_str(), None), |(file, at)| (file, Some(at)));
            let Some(file) = resolve(name, file).filter(|file| exists(file)) else {
                problems.push(format!("{name}:{line}: no file for the link {link}"));
                continue;
            };
            let Some((file, target)) = pages.get_key_value(file.as_str()) else { continue };
            linked.entry(name).or_default().push(file);
            if anchor.is_some_and(|anchor| !target.anchors.contains(anchor)) {
                problems.push(format!("{name}:{line}: no heading for the link {link}"));
            }
        }
        let missing = page.paths.iter().filter(|(_, path)| !exists(path));
        problems.extend(missing.map(|(line, path)| format!("{name}:{line}: no path {path}")));
    }

    let (mut reached, mut next) = (BTreeSet::new(), vec![README]);
    while let Some(name) = next.pop() {
        if reached.insert(name) {
            next.extend(linked.remove(name).unwrap_or_default());
        }
    }
    let orphans = pages.keys().filter(|name| !reached.contains(*name));
    problems.extend(orphans.map(|name| format!("{name}: no links lead here from {README}")));

    let lines = texts[README].lines().count();
    if lines > README_LINES_MAX {
        problems.push(format!("{README}: {lines} lines, more than {README_LINES_MAX}"));
    }
    problems
}

/// The lines on which a text names a rules version, as in "rules 3", "rules version 3" or "version 3 of the rules".
fn rules_versions(text: &str) -> Vec<usize> {
    let lines = (1..).zip(text.lines());
    let words = lines.flat_map(|(number, line)| line.split([' ', '-']).map(move |word| (number, word)));
    // Punctuation after a word stays, so that a phrase does not span sentences.
    let words = words.map(|(number, word)| (number, word.trim_start_matches(['(', '[', '*', '`']).to_lowercase()));
    let (numbers, words): (Vec<usize>, Vec<String>) = words.filter(|(_, word)| !word.is_empty()).unzip();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let is_number = |word: &str| word.trim_start_matches('v').starts_with(|c: char| c.is_ascii_digit());
    let names_one = |start: usize| match words[start..] {
        ["rules", "version" | "versions", number, ..] | ["rules", number, ..] => is_number(number),
        ["version", number, "of", "the", rules, ..] => is_number(number) && rules.starts_with("rules"),
        _ => false,
    };
    (0..words.len()).filter(|start| names_one(*start)).map(|start| numbers[start]).collect()
}

/// The text below a page's heading of the second level.
fn section(page: &str, heading: &str) -> String {
    let text = tracked::read(page);
    let found = text.split("\n## ").find_map(|section| section.strip_prefix(heading)?.strip_prefix('\n'));
    found.unwrap_or_else(|| panic!("{page} has no section {heading}")).to_owned()
}

/// The files that the first column of a table on `page` links to.
fn first_column(page: &str, table: &str) -> BTreeSet<String> {
    let cells = table.lines().filter_map(|row| row.strip_prefix('|')?.split('|').next());
    cells
        .flat_map(|cell| Page::parse(cell).links)
        .filter_map(|(_, link)| resolve(page, link.split('#').next()?))
        .collect()
}

#[test]
fn links_and_paths_exist_and_the_readme_leads_to_every_page() {
    let paths = tracked::paths();
    let is_page = |path: &&String| {
        [README, "CHANGELOG.md"].contains(&path.as_str()) || path.starts_with("docs/") && path.ends_with(".md")
    };
    let pages: Pages = paths.iter().filter(is_page).map(|path| (path.clone(), tracked::read(path))).collect();
    assert!(pages.len() > 15, "only {} pages were found", pages.len());
    let problems = problems(&pages, |named| paths.iter().any(|path| Path::new(path).starts_with(named)));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn the_index_lists_every_page() {
    let links = Page::parse(&tracked::read(INDEX)).links;
    let listed: BTreeSet<String> = links.iter().filter_map(|(_, link)| resolve(INDEX, link)).collect();
    let pages = tracked::paths().into_iter().filter(|path| path.starts_with("docs/") && path.ends_with(".md"));
    let missing: Vec<String> = pages.filter(|page| page != INDEX && !listed.contains(page)).collect();
    assert!(missing.is_empty(), "{INDEX} does not list {}", missing.join(", "));
}

#[test]
fn no_page_for_users_names_a_rules_version() {
    let mut found = Vec::new();
    for path in tracked::paths() {
        let is_text = Path::new(&path).extension().is_some_and(|extension| extension == "md" || extension == "json");
        let is_page = path == README || path.starts_with("docs/") && is_text;
        if is_page && !MAY_NAME_RULES.iter().any(|allowed| path.starts_with(allowed)) {
            found.extend(rules_versions(&tracked::read(&path)).iter().map(|line| format!("{path}:{line}")));
        }
    }
    assert!(found.is_empty(), "describe a new mesh, and leave rules to docs/compatibility.md:\n{}", found.join("\n"));
}

#[test]
fn a_rules_version_is_found_in_each_spelling() {
    let text = "Rules 3 adds groups.\n\
        It needs [rules 2](compatibility.md), or `--rules 1`.\n\
        It needs rules\n  version 4.\n\
        Version 3 of the rules has it (rules v3).\n\
        Godwit installs 3 firewall rules.\n\
        1. The rules version of a new mesh is the newest.\n";
    assert_eq!(rules_versions(text), [1, 2, 2, 3, 5, 5]);
}

#[test]
fn the_readme_repeats_the_measured_figures_exactly() {
    let (readme, figures) = (tracked::read(README), section(FIGURES, "Figures"));
    let line = |part: &str| {
        let found = figures.lines().find(|line| line.contains(part));
        found.unwrap_or_else(|| panic!("{FIGURES} has no line with `{part}`")).to_owned()
    };
    let downtime = |row: &str| {
        let start = format!("| {row} | ");
        format!("{} ms", line(&start).trim_start_matches(start.as_str()).split(' ').next().unwrap())
    };
    let sizes = [1, 256, 1024];
    let headlines = [
        line(", release build"),
        ["1 MB", "256 MB", "1024 MB", "256 MB, a round trip of 40 ms"].map(downtime).join(" | "),
        format!(
            "CRIU alone needs {}",
            downtime("CRIU dump + restore on one host: no engine, no network, images in memory | 1")
        ),
        sizes.map(|mb| downtime(&format!("docker checkpoint + tar + scp + create + start | {mb}"))).join(" | "),
        format!("PostgreSQL under pgbench is frozen for {}", downtime("PostgreSQL under pgbench")),
        line("An idle site: "),
        [
            "the base case",
            "a file of 4 GB with ten synced writes a second",
            "200,000 unchanged files",
            "1,000 open connections",
            "10,000 open connections",
        ]
        .map(downtime)
        .join(" | "),
    ];
    for headline in headlines {
        assert!(readme.contains(&headline), "{README} must repeat from {FIGURES}: {headline}");
    }
}

#[test]
fn every_page_has_a_row_of_tests_and_the_default_suite_selects_those_of_the_lab() {
    let table = section(TESTING, "The tests of each page");
    assert_eq!(first_column(TESTING, &table), first_column(INDEX, &tracked::read(INDEX)));

    let (paths, config) = (tracked::paths(), tracked::read(".config/nextest.toml"));
    let filter = config.split("'''").nth(1).expect("the default filter");
    let selected: Vec<_> = filter.split("test(/^").filter_map(|rest| Some(rest.split_once("/)")?.0)).collect();
    let tests: Vec<_> = table.split('`').skip(1).step_by(2).filter_map(|code| code.rsplit_once("::")).collect();
    assert!(tests.len() > 20, "only {} tests were found", tests.len());
    let scenarios = tracked::read("tests/lab/shared.rs");
    let is_selected = |test: &str| {
        let test = if scenarios.contains(&format!(" {test}")) { "shared::" } else { test };
        selected.iter().any(|prefix| test.starts_with(prefix))
    };
    let mut problems = Vec::new();
    for (module, name) in tests {
        let is_in = |directory: &&str| {
            let files = [".rs", "/mod.rs"].map(|end| format!("{directory}/{}{end}", module.replace("::", "/")));
            files.iter().any(|file| paths.contains(file) && tracked::read(file).contains(&format!("fn {name}")))
        };
        let test = format!("{module}::{name}");
        match ["tests/lab", "tests/local", "sim/tests"].into_iter().find(is_in) {
            None => problems.push(format!("there is no test {test}")),
            Some("tests/lab") if !is_selected(&test) => {
                problems.push(format!("the default suite leaves out {test}"));
            }
            Some(_) => {}
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn the_list_of_what_a_move_changes_is_the_differential_tests() {
    let table = "tests/applications/cases/srv/differential/changes.py";
    let mut print = std::process::Command::new("python3");
    let list = godwit_tests::artifacts::run(print.arg(godwit_tests::artifacts::root().join(table))).unwrap();
    let listed = section("docs/what-moves.md", "What a move changes");
    assert_eq!(listed.trim(), list.trim(), "run python3 {table} docs/what-moves.md");
}

#[test]
fn each_kind_of_mistake_is_reported() {
    let readme = "# Top\n\
        [good](docs/a.md#run-godwit-init-1), [self](#top), [web](https://example.org/x), `[code](nowhere.md)`\n\
        [`gone`](docs/gone.md), [heading](docs/a.md#comment), [outside](../README.md)\n\
        [defined]: docs/undefined.md\n";
    let a = "## Run `godwit init`\n## Run `godwit init`\n\
        [up](../README.md#top), `tests/run.sh --full`, `tests/*.sh`, `sh\ntests/gone.sh`\n\
        ```sh\n# comment\ndeploy/gone.sh [fenced](nowhere.md)\n```\n";
    let readme = readme.to_owned() + &"\n".repeat(README_LINES_MAX - 3);
    let pages = [(README, readme.as_str()), ("docs/a.md", a), ("docs/b.md", "[c](c.md)"), ("docs/c.md", "[b](b.md)")];
    let pages: Pages = pages.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
    assert_eq!(
        problems(&pages, |path| pages.contains_key(path) || path == "tests/run.sh"),
        [
            "README.md:3: no file for the link docs/gone.md",
            "README.md:3: no heading for the link docs/a.md#comment",
            "README.md:3: no file for the link ../README.md",
            "README.md:4: no file for the link docs/undefined.md",
            "docs/a.md:4: no path tests/gone.sh",
            "docs/a.md:7: no path deploy/gone.sh",
            "docs/b.md: no links lead here from README.md",
            "docs/c.md: no links lead here from README.md",
            "README.md: 121 lines, more than 120",
        ]
    );
}
