//! The imports inside the node's crates point one way, and no source file is too large.

use std::collections::BTreeMap;

use proc_macro2::{TokenStream, TokenTree};
use syn::ext::IdentExt;
use syn::parse::{ParseStream, Parser};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, Ident, ImplItem, Item, ItemImpl, ItemMod, ItemUse, Token, Type, UseTree, Visibility};

use crate::tracked;

/// Modules from the top down. A module imports only from the rows below its own.
type Layers = &'static [&'static [&'static str]];

const PROJECT: Layers = &[&["project"], &["files"], &["client", "compose"], &["deployment"], &["terminal"]];

/// The rows below `commands` have what several commands share.
const CLI: Layers = &[
    &["args"],
    &["help", "manage"],
    &["commands"],
    &["transfers"],
    &["amendments", "draining", "drained_volumes", "fleet_changes"],
    &["drain_report"],
    &["approvals", "changes", "checks", "container_text", "founding", "members", "offers", "passages", "proposals"],
    &["actions", "archive_file", "heap", "ledger_source", "logging", "panics", "period", "settings", "several"],
    &["blocking", "losses", "subjects"],
];

const CONTAINERS: Layers = &[
    &["teardown"],
    &["lazy"],
    &["containers"],
    &["traits"],
    &["doctor"],
    &["engine"],
    &["config"],
    &["migration"],
    &["admission"],
    &["api_socket", "exec", "image", "logs", "tree_move"],
    &["blocking", "disk", "oci_runtime", "systemd", "types"],
    &["error"],
    &["spec"],
    &["monitor"],
];

/// `docs/architecture.md` describes these floors, and those of [`CORE`].
const DAEMON: Layers = &[
    &["offline"],
    &["start"],
    &["host", "observer"],
    &["requests"],
    &["commands"],
    &["backup_commands", "reboot"],
    &["fleets"],
    &["revisions"],
    &["deployments"],
    &["reads", "load"],
    &["services", "membership", "kubernetes", "entry"],
];

const CORE: Layers = &[
    &["findings", "volumes"],
    &["lifecycle", "backups"],
    &["failover"],
    &["passages"],
    &["snapshot"],
    &["access", "failures", "port_conflicts", "power", "warm"],
    &["loop_core"],
    &["constraints", "handoff", "remote", "replica", "states", "images"],
    &["ports", "identity", "lan"],
    &["context", "history", "clients"],
    &["disk", "mesh_clock"],
    &["activity", "keeper"],
    &[
        "admission",
        "drain_book",
        "waiting_revisions",
        "problem",
        "gate",
        "advice",
        "spec",
        "stop_signals",
        "gossip",
        "metrics",
        "checkpoint_space",
        "volume_names",
        "volume_store",
    ],
];

/// The crates whose modules have layers, and the module `cli` of `godwit`. An item that such a root defines itself needs a layer as
/// soon as a child imports it.
const NESTED: &[(&str, Layers)] =
    &[("cli", CLI), ("containers", CONTAINERS), ("core", CORE), ("daemon", DAEMON), ("project", PROJECT)];

/// Lines of a file, without its tests.
const LINES_MAX: usize = 600;

/// Source files by their paths.
type Files = BTreeMap<String, Source>;

/// The segments of a path from the crate root.
type ItemPath = Vec<String>;

#[test]
fn imports_point_one_way() {
    let files = layered_files();
    assert!(files.len() > 400, "only {} files were found", files.len());
    let found = violations(&files, NESTED);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn no_command_imports_another() {
    let files = layered_files();
    let commands = files.values().filter(|source| command_of(&source.module).is_some()).count();
    assert!(commands > 40, "only {commands} files of commands were found");
    let found = imports_between_commands(&files);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn features_add_no_methods_to_the_event_loop() {
    let files = product_files("node/site/");
    for (name, directory) in [("Host", "daemon/src/host/"), ("LoopCore", "core/src/loop_core/")] {
        let found = files_with_impl(&files, name);
        let is_contained = found.iter().all(|path| path.starts_with(directory));
        assert!((1..=8).contains(&found.len()) && is_contained, "`impl {name}` is in {found:#?}");
    }
}

#[test]
fn features_add_no_methods_to_the_commands() {
    let files = product_files("node/site/daemon/src/");
    let found = files_with_impl(&files, "Commands");
    assert!(!found.is_empty() && found.iter().all(|path| path.starts_with("commands/")), "{found:#?}");
}

#[test]
fn no_file_is_too_long() {
    let files = product_files("");
    assert!(files.len() > 300, "only {} files were found", files.len());
    let lengths = files.iter().map(|(path, source)| (path, source.lines));
    let long: Vec<_> = lengths.filter(|(_, lines)| *lines > LINES_MAX).collect();
    assert!(long.is_empty(), "more than {LINES_MAX} lines without tests: {long:#?}");
}

#[test]
fn an_import_in_the_wrong_direction_is_found_however_it_is_written() {
    let check = |path: &str, text: &str| {
        let facade = "pub use doctor::Check; pub use error::{Error, ErrorKind};";
        let files = [
            ("cli/mod.rs", ""),
            ("core/mod.rs", ""),
            ("daemon/mod.rs", ""),
            ("project/mod.rs", ""),
            ("containers/mod.rs", facade),
            (path, text),
        ];
        violations(&parse_all(&files), NESTED)
    };
    assert_eq!(check("daemon/reads.rs", "use crate::host::Host;"), ["daemon/reads.rs: reads must not import host"]);
    for (path, wrong) in [
        ("daemon/reads/mod.rs", "use crate::{services, host::{self, Host as Loop}};"),
        ("daemon/reads/mod.rs", "use super::host::*;"),
        ("daemon/reads/stop.rs", "fn f<'a>(_: &'a str) { let _ = ('\"', crate::host::run()); }"),
        ("daemon/reads/stop.rs", "mod inner { use super::super::super::host; }"),
        ("daemon/reads/stop.rs", "#[cfg(test)]\nmod tests;\nuse crate::host;"),
        ("daemon/reads/stop.rs", "fn f(_: Vec<crate::host::Host>) {}"),
        ("daemon/reads/stop.rs", "fn f() { warn!(a = %g([crate::host::name::<u8>()]), \"text\"); }"),
        ("daemon/reads/stop.rs", "fn f() { select! { _ = g() => { use crate::{services, host}; } } }"),
        ("daemon/reads/stop.rs", "macro_rules! m { ($name:ident) => { $crate::host::$name }; }"),
        ("daemon/reads/stop.rs", "#[schema(value_type = super::super::host::Host)] struct S;"),
        ("daemon/reads/stop.rs", "use crate::journal;"),
        ("core/failover/copy.rs", "use crate::lifecycle::Lifecycle;"),
        ("core/failover/copy.rs", "use crate::lifecycle::sleep::observation;"),
        ("daemon/deployments/host.rs", "use crate::revisions::Prepared;"),
        ("containers/engine/runc/mod.rs", "use super::super::containers::Containers;"),
        ("containers/engine/mod.rs", "use super::{Check, ErrorKind};"),
        ("containers/logs/mod.rs", "use crate::exec::ExecSpec;"),
        ("containers/logs/mod.rs", "use crate::*;"),
        ("cli/offers.rs", "use super::commands::migrate;"),
        ("cli/offers.rs", "use crate::cli::commands::migrate;"),
        ("project/compose/mod.rs", "use crate::client::ApiClient;"),
        ("containers/new.rs", ""),
    ] {
        assert_eq!(check(path, wrong).len(), 1, "{path}: {wrong}");
    }
    for (path, right) in [
        ("daemon/fleets/turns.rs", "use crate::{deployments::host::{self, Failure}, revisions::Prepared};"),
        (
            "containers/engine/mod.rs",
            "use super::{ErrorKind, disk}; pub(in crate::lazy) fn f() {} pub(super) struct S;",
        ),
        (
            "containers/disk.rs",
            "/// [`crate::lazy`]\nconst S: [&str; 2] = [\"\\\" crate::lazy\", r#\"\" crate::lazy\"#];",
        ),
        ("containers/disk.rs", "#[cfg(test)]\nmod tests { fn f() {} use crate::lazy; }"),
        ("containers/disk.rs", "mod inner { use super::read; }"),
        ("containers/disk.rs", "impl S { #[cfg(test)] fn f() { crate::lazy::run() } }"),
        ("containers/disk.rs", "m! { pub(in crate::lazy) fn f(self) { g(self.lazy, \"crate::lazy\") } }"),
    ] {
        assert_eq!(check(path, right), [""; 0], "{right}");
    }
}

#[test]
fn an_import_of_another_command_is_found_however_it_is_written() {
    let check = |path: &str, text: &str| imports_between_commands(&parse_all(&[(path, text)]));
    assert_eq!(
        check("cli/commands/down.rs", "use super::apply::remove;"),
        ["cli/commands/down.rs: down must not import the command apply"]
    );
    for (path, wrong) in [
        ("cli/commands/down.rs", "fn f() { super::apply::remove() }"),
        ("cli/commands/down.rs", "use super::*;"),
        ("cli/commands/down.rs", "use crate::cli::commands;"),
        ("cli/commands/setup/leave.rs", "use crate::cli::{commands::drain::POLL, offers};"),
        ("cli/commands/setup/leave.rs", "#[command(after_help = super::super::drain::EXAMPLES)] struct S;"),
    ] {
        assert_eq!(check(path, wrong).len(), 1, "{path}: {wrong}");
    }
    for (path, right) in [
        ("cli/commands/setup/leave.rs", "use super::service; use crate::{cli::draining, client::volumes};"),
        ("cli/commands/volumes/mod.rs", "use archive::export; use std::fs;"),
        ("cli/manage.rs", "use super::commands::{apply, down};"),
    ] {
        assert_eq!(check(path, right), [""; 0], "{right}");
    }
}

#[test]
fn a_name_that_a_parent_imports_counts_as_the_child_that_defines_it() {
    let check = |path: &str, text: &str| {
        let parent = "use high::Host; pub(crate) use high::wire as high_wire; pub use low::Context;";
        violations(&parse_all(&[("daemon/mod.rs", parent), (path, text)]), &[("daemon", &[&["high"], &["low"]])])
    };
    for wrong in ["use super::high;", "use super::Host;", "use crate::high_wire::Request;"] {
        assert_eq!(check("daemon/low.rs", wrong), ["daemon/low.rs: low must not import high"], "{wrong}");
    }
    assert_eq!(check("daemon/high.rs", "use super::{Context, low}; use godwit_api::view; use std::fs;"), [""; 0]);
}

#[test]
fn only_inherent_impl_blocks_outside_tests_are_listed() {
    let files = parse_all(&[
        ("a.rs", "impl Host {} impl Host {}"),
        ("b.rs", "mod inner { impl<R> super::Host<R> {} }"),
        ("c.rs", "impl Drop for Host {} impl HostView {} #[cfg(test)] impl Host {} // impl Host {}"),
    ]);
    assert_eq!(files_with_impl(&files, "Host"), ["a.rs", "b.rs"]);
}

#[test]
fn comments_count_as_lines_and_tests_do_not() {
    let text = "//! é\n\n#[cfg(test)]\nmod tests {\n    const S: &str = \"}\";\n}\nfn after() {}\n";
    assert_eq!(Source::parse("a.rs", text).lines, 3);
}

fn parse_all(texts: &[(&str, &str)]) -> Files {
    texts.iter().map(|&(path, text)| (path.to_owned(), Source::parse(path, text))).collect()
}

/// The tracked Rust files by their paths after `prefix`, except those that hold only tests.
fn product_files(prefix: &str) -> Files {
    named_files(|path| path.strip_prefix(prefix).map(str::to_owned))
}

/// The files of [`NESTED`], named as if each crate were a module: `daemon/mod.rs`, `daemon/start.rs`.
fn layered_files() -> Files {
    named_files(|path| {
        let (package, file) = path.strip_prefix("node/")?.split_once("src/")?;
        let package = package.split_once('/').map_or(package, |(_role, name)| name);
        let name = format!("{package}{file}").replace("/lib.rs", "/mod.rs");
        NESTED.iter().any(|(root, _)| name.starts_with(&format!("{root}/"))).then_some(name)
    })
}

fn named_files(name_of: impl Fn(&str) -> Option<String>) -> Files {
    let is_integration_test =
        |path: &str| path.contains("/tests/") || path.starts_with("tests/") && !path.contains("/src/");
    let parse = |path: String| {
        let name = name_of(&path).filter(|name| name.ends_with(".rs") && !is_integration_test(name))?;
        Some((name.clone(), Source::parse(&name, &tracked::read(&path))))
    };
    let mut files: Files = tracked::paths().into_iter().filter_map(parse).collect();
    let test_modules: Vec<_> = files.values().flat_map(|source| source.test_modules.clone()).collect();
    files.retain(|_, source| !test_modules.iter().any(|module| source.module.starts_with(module)));
    files
}

/// The files that have an inherent `impl` block of a type, outside their tests.
fn files_with_impl<'a>(files: &'a Files, type_name: &str) -> Vec<&'a str> {
    let found = files.iter().filter(|(_, source)| source.impls.iter().any(|name| name == type_name));
    found.map(|(path, _)| path.as_str()).collect()
}

/// Every import against the layers, and every module without a layer.
fn violations(files: &Files, nested: &[(&str, Layers)]) -> Vec<String> {
    let mut found = Vec::new();
    for (file, Source { module, references, .. }) in files {
        let Some((root, layers)) = nested.iter().find(|(root, _)| *root == module[0] && module.len() > 1) else {
            continue;
        };
        // The module itself comes first: it needs a layer even if it imports nothing.
        for path in [module].into_iter().chain(references).filter(|path| path.first() == module.first()) {
            let to = path.get(1).map_or("the parent module", |name| origin(files, root, name));
            let checked = check(layers, &module[1], to);
            found.extend(checked.err().map(|problem| format!("{file}: {problem}")));
        }
    }
    found.sort();
    found.dedup();
    found
}

/// Every path by which a command names another, or the module that has them all.
fn imports_between_commands(files: &Files) -> Vec<String> {
    let mut found = Vec::new();
    for (file, Source { module, references, .. }) in files {
        let Some(from) = command_of(module).filter(|name| *name != "*") else { continue };
        let others = references.iter().filter_map(|path| command_of(path)).filter(|to| *to != from);
        found.extend(others.map(|to| format!("{file}: {from} must not import the command {to}")));
    }
    found.sort();
    found.dedup();
    found
}

/// The child of `cli::commands` in which a path lies; `*` for that module itself.
fn command_of(path: &[String]) -> Option<&str> {
    match path {
        [cli, commands, rest @ ..] if cli == "cli" && commands == "commands" => {
            Some(rest.first().map_or("*", String::as_str))
        }
        _ => None,
    }
}

/// The child from which `parent` imports a name, or else that name: `containers::Check` comes from `doctor`.
fn origin<'a>(files: &'a Files, parent: &str, name: &'a str) -> &'a str {
    match files[&format!("{parent}/mod.rs")].imports.get(name).map(Vec::as_slice) {
        Some([top, child, ..]) if top == parent => child,
        _ => name,
    }
}

fn check(layers: Layers, from: &str, to: &str) -> Result<(), String> {
    let layer = |name| layers.iter().position(|row| row.contains(&name)).ok_or(format!("{name} has no layer"));
    if layer(from)? < layer(to)? || from == to { Ok(()) } else { Err(format!("{from} must not import {to}")) }
}

/// A summary of a source file, without its `#[cfg(test)]` items.
#[derive(Default)]
struct Source {
    /// The file's module. During the visit, the inline module that is being visited.
    module: ItemPath,
    lines: usize,
    /// The paths that the code names. An import from another crate appears below `module`.
    references: Vec<ItemPath>,
    /// The targets of its `use` items, by the names that they bind.
    imports: BTreeMap<String, ItemPath>,
    /// The type of each inherent `impl` block.
    impls: Vec<String>,
    /// The modules that it declares with `#[cfg(test)]`.
    test_modules: Vec<ItemPath>,
}

impl Source {
    fn parse(path: &str, text: &str) -> Self {
        let file =
            syn::parse_file(text).unwrap_or_else(|error| panic!("{path}:{}: {error}", error.span().start().line));
        let module = path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').map(str::to_owned).collect();
        let mut source = Self { module, lines: text.lines().count(), ..Self::default() };
        source.visit_file(&file);
        source
    }

    fn subtract_lines(&mut self, item: &impl Spanned) {
        let span = item.span();
        self.lines -= span.end().line - span.start().line + 1;
    }

    /// Adds the leaves of a `use` tree that begins at `base`.
    fn add_use(&mut self, base: ItemPath, tree: &UseTree) {
        let (path, alias) = match tree {
            UseTree::Path(step) => return self.add_use(resolve(base, &step.ident), &step.tree),
            UseTree::Group(group) => return group.items.iter().for_each(|tree| self.add_use(base.clone(), tree)),
            UseTree::Glob(_) => return self.references.push(base),
            UseTree::Name(leaf) => (resolve(base, &leaf.ident), None),
            UseTree::Rename(leaf) => (resolve(base, &leaf.ident), Some(leaf.rename.to_string())),
        };
        self.imports.extend(alias.or_else(|| path.last().cloned()).map(|name| (name, path.clone())));
        self.references.push(path);
    }

    /// Adds a path that begins with `crate`, `super` or `self`. Any other begins with a name that is local or imported.
    fn add_path(&mut self, segments: &[Ident]) {
        if matches!(segments, [first, _, ..] if first == "crate" || first == "super" || first == "self") {
            self.references.push(segments.iter().fold(self.module.clone(), resolve));
        }
    }

    /// Adds the paths in the arguments of a macro or an attribute, which need not be Rust syntax.
    fn add_tokens(&mut self, input: ParseStream<'_>) -> syn::Result<()> {
        while !input.is_empty() {
            if input.peek(Token![use]) && input.fork().parse::<ItemUse>().is_ok() {
                self.visit_item_use(&input.parse()?);
            } else if input.peek(Token![pub]) && input.fork().parse::<Visibility>().is_ok() {
                input.parse::<Visibility>()?;
            } else if input.peek(Ident::peek_any) {
                let mut segments = vec![Ident::parse_any(input)?];
                // `::` counts as two tokens.
                while input.peek(Token![::]) && input.peek3(Ident::peek_any) {
                    input.parse::<Token![::]>()?;
                    segments.push(Ident::parse_any(input)?);
                }
                self.add_path(&segments);
            } else if let TokenTree::Group(group) = input.parse()? {
                self.visit_token_stream(&group.stream());
            }
        }
        Ok(())
    }
}

impl Visit<'_> for Source {
    fn visit_item(&mut self, item: &Item) {
        if !is_test(attributes(item)) {
            return visit::visit_item(self, item);
        }
        self.subtract_lines(item);
        if let Item::Mod(declared) = item {
            let mut parent = self.module.clone();
            parent.pop_if(|name| name == "lib" || name == "main");
            self.test_modules.push(resolve(parent, &declared.ident));
        }
    }

    fn visit_impl_item(&mut self, item: &ImplItem) {
        match item {
            ImplItem::Fn(method) if is_test(&method.attrs) => self.subtract_lines(item),
            ImplItem::Const(constant) if is_test(&constant.attrs) => self.subtract_lines(item),
            _ => visit::visit_impl_item(self, item),
        }
    }

    fn visit_item_mod(&mut self, item: &ItemMod) {
        self.module.push(item.ident.to_string());
        visit::visit_item_mod(self, item);
        self.module.pop();
    }

    fn visit_item_impl(&mut self, item: &ItemImpl) {
        if let (None, Type::Path(named)) = (&item.trait_, &*item.self_ty) {
            self.impls.extend(named.path.segments.last().map(|segment| segment.ident.to_string()));
        }
        visit::visit_item_impl(self, item);
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        self.add_use(self.module.clone(), &item.tree);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add_path(&path.segments.iter().map(|segment| segment.ident.clone()).collect::<Vec<_>>());
        visit::visit_path(self, path);
    }

    fn visit_token_stream(&mut self, tokens: &TokenStream) {
        (|input: ParseStream<'_>| self.add_tokens(input)).parse2(tokens.clone()).expect("any tokens are accepted");
    }

    /// The path in `pub(in crate::runtime)` is not an import.
    fn visit_visibility(&mut self, _: &Visibility) {}
}

/// Follows one segment of a path.
fn resolve(mut path: ItemPath, segment: &Ident) -> ItemPath {
    match segment.to_string().as_str() {
        // The first segment names the crate, except for `cli`, which is a module.
        "crate" => path.truncate(usize::from(path.first().is_some_and(|root| root != "cli"))),
        "super" => drop(path.pop()),
        "self" => {}
        name => path.push(name.to_owned()),
    }
    path
}

fn is_test(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
    conditions.any(|condition| condition.parse_args::<Ident>().is_ok_and(|name| name == "test"))
}

fn attributes(item: &Item) -> &[Attribute] {
    match item {
        Item::Const(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        Item::ExternCrate(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Macro(item) => &item.attrs,
        Item::Mod(item) => &item.attrs,
        Item::Static(item) => &item.attrs,
        Item::Struct(item) => &item.attrs,
        Item::Trait(item) => &item.attrs,
        Item::Type(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => &[],
    }
}
