//! A request has one way: an operation, or a method of a handle. The released request enums stay in `compat`.

use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Ident, ItemEnum, ItemUse, Visibility};

use crate::tracked;

/// The released requests, and the types by which a program receives and answers them.
const RELEASED: [&str; 8] = [
    "ApiRequest",
    "ApplicationRequest",
    "MembershipRequest",
    "RevisionRequest",
    "ServiceRequest",
    "TrustRequest",
    "SiteEnd",
    "with_reader",
];

/// Released names that other types have too. They count in an import from `api`.
const AMBIGUOUS: [&str; 5] = ["Ask", "Query", "Reader", "Reply", "channel"];

/// The types by which a variant would carry the channel of its answer.
const ANSWERS: [&str; 3] = ["Reply", "Pending", "oneshot"];

/// Enums that no route sends: the messages between sites about proposals, and the event loop's own queue.
const EXEMPT: [(&str, &str); 2] = [("daemon/membership/wire.rs", "Request"), ("daemon/loop_core/mod.rs", "Step")];

/// The code that can name the API's types, other than the re-exports of the crate `godwit`.
const SCANNED: [&str; 6] = ["api/", "cli/", "config/", "daemon/", "project/", "reference/"];

#[test]
fn outside_compat_no_request_enum_is_left_beside_operation() {
    let paths = tracked::paths();
    let named = paths.iter().filter_map(|path| Some((path.strip_prefix("node/")?.replacen("src/", "", 1), path)));
    let files: Vec<_> = named.filter(|(file, _)| SCANNED.iter().any(|root| file.starts_with(root))).collect();
    assert!(files.len() > 400, "only {} files were found", files.len());
    let sources = files.into_iter().filter(|(file, _)| file.ends_with(".rs") && !file.starts_with("api/compat/"));
    let found: Vec<_> = sources.flat_map(|(file, path)| violations(&file, &tracked::read(path))).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn a_second_way_is_found_however_it_is_written() {
    for (file, text, expected) in [
        ("api/fleet.rs", "enum FleetRequest { List }", 1),
        ("api/fleet.rs", "mod inner { enum Query { List } }", 1),
        ("daemon/fleet.rs", "enum Call { List { answer: oneshot::Sender<u8> } }", 1),
        ("daemon/fleet.rs", "fn f() { join!(site.ask(wait, ApiRequest::Status)); }", 1),
        ("api/routes/fleet.rs", "use super::super::query::{Audience, Query as Read};", 1),
        ("cli/tests.rs", "use crate::api::request::channel;", 1),
        ("cli/tests.rs", "fn f() { crate::api::request::channel(); }", 1),
        ("api/query.rs", "pub use crate::compat::requests::{Query, TrustRequest};", 0),
        ("api/body.rs", "use axum::extract::Query; use tokio::sync::mpsc::channel; enum Operation { Stop }", 0),
        ("daemon/fleet.rs", "use godwit_api::query::Reader;", 1),
        ("daemon/membership/wire.rs", "enum Request { Manifest }", 0),
    ] {
        assert_eq!(violations(file, text).len(), expected, "{file}: {text}");
    }
}

fn violations(file: &str, text: &str) -> Vec<String> {
    let mut scan = Scan { file, found: Vec::new(), names: Vec::new() };
    scan.visit_file(&syn::parse_file(text).unwrap_or_else(|error| panic!("{file}: {error}")));
    let released = scan.names.iter().filter(|name| RELEASED.contains(&name.as_str()));
    scan.found.extend(released.map(|name| format!("`{name}` is only for `compat`")));
    scan.found.iter().map(|problem| format!("{file}: {problem}")).collect()
}

struct Scan<'a> {
    file: &'a str,
    found: Vec<String>,
    /// Every identifier so far, except those in re-exports of `compat`.
    names: Vec<String>,
}

impl Scan<'_> {
    /// Checks the segments of an import or a path.
    fn check_path(&mut self, segments: &[String]) {
        let is_from_api = |first: &str| {
            segments.iter().any(|name| name == "api" || name == "godwit_api")
                || matches!(first, "super" | "crate") && self.file.starts_with("api/")
        };
        if segments.first().is_some_and(|first| is_from_api(first))
            && let Some(name) = segments.iter().find(|name| AMBIGUOUS.contains(&name.as_str()))
        {
            self.found.push(format!("`{name}` is only for `compat`"));
        }
    }
}

impl Visit<'_> for Scan<'_> {
    fn visit_ident(&mut self, name: &Ident) {
        self.names.push(name.to_string());
    }

    fn visit_token_stream(&mut self, tokens: &TokenStream) {
        for token in tokens.clone() {
            match token {
                TokenTree::Ident(name) => self.visit_ident(&name),
                TokenTree::Group(group) => self.visit_token_stream(&group.stream()),
                _ => {}
            }
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.check_path(&path.segments.iter().map(|segment| segment.ident.to_string()).collect::<Vec<_>>());
        visit::visit_path(self, path);
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        let before = self.names.len();
        visit::visit_use_tree(self, &item.tree);
        let segments = self.names.split_off(before);
        if !(matches!(item.vis, Visibility::Public(_)) && segments.starts_with(&["crate".into(), "compat".into()])) {
            self.check_path(&segments);
            self.names.extend(segments);
        }
    }

    fn visit_item_enum(&mut self, item: &ItemEnum) {
        let (before, name) = (self.names.len(), item.ident.to_string());
        item.variants.iter().for_each(|variant| self.visit_fields(&variant.fields));
        let has_answer = self.names[before..].iter().any(|name| ANSWERS.contains(&name.as_str()));
        if (has_answer || name.ends_with("Request") || name.ends_with("Query"))
            && (self.file.starts_with("api/") || self.file.starts_with("daemon/"))
            && !EXEMPT.contains(&(self.file, &name))
        {
            self.found.push(format!("`{name}` is a request enum: add an operation, or a method of a handle"));
        }
    }
}
