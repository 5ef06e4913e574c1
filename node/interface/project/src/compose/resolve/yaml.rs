//! Parses YAML into nodes whose aliases are shared, so that a document's size is known before it is expanded. Also prints YAML.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use granit_parser::{Event, Parser, ScalarStyle, StrInput};
use serde_json::Value;

use crate::compose::budget::{DEPTH_MAX, VALUE_BYTES};

/// A tag that Compose knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tag {
    Override,
    Reset,
}

#[derive(Debug)]
pub enum Content {
    /// A scalar without quotes, which may be a number, a boolean or null.
    Plain(String),
    Quoted(String),
    Sequence(Vec<Rc<Node>>),
    Mapping(Vec<(String, Rc<Node>)>),
}

#[derive(Debug)]
pub struct Node {
    pub content: Content,
    pub tag: Option<Tag>,
    /// The size with all aliases expanded.
    pub bytes: usize,
    /// The levels of nesting with all aliases expanded.
    levels: usize,
}

impl Node {
    fn new(content: Content, tag: Option<Tag>) -> Self {
        let add = |(bytes, levels): (usize, usize), key: &str, child: &Self| {
            (bytes.saturating_add(child.bytes).saturating_add(key.len()), levels.max(child.levels + 1))
        };
        let (bytes, levels) = match &content {
            Content::Plain(text) | Content::Quoted(text) => (text.len(), 0),
            Content::Sequence(items) => items.iter().fold((0, 0), |sum, item| add(sum, "", item)),
            Content::Mapping(entries) => entries.iter().fold((0, 0), |sum, (key, value)| add(sum, key, value)),
        };
        Self { content, tag, bytes: bytes.saturating_add(VALUE_BYTES), levels }
    }

    pub fn text(&self) -> Option<&str> {
        match &self.content {
            Content::Plain(text) | Content::Quoted(text) => Some(text),
            _ => None,
        }
    }

    pub fn is_null(&self) -> bool {
        matches!(&self.content, Content::Plain(text) if ["", "~", "null", "Null", "NULL"].contains(&text.as_str()))
    }

    pub fn get(&self, key: &str) -> Option<&Self> {
        let Content::Mapping(entries) = &self.content else { return None };
        entries.iter().find(|(name, value)| name == key && !value.is_null()).map(|(_, value)| &**value)
    }
}

/// The documents of a file, without the empty ones.
pub fn parse(text: &str) -> Result<Vec<Rc<Node>>, String> {
    let mut reader = NodeReader { events: Parser::new_from_str(text), anchors: BTreeMap::new(), line: 1 };
    let mut documents = reader.children(0).map_err(|reason| format!("line {}: {reason}", reader.line))?;
    documents.retain(|document| !document.is_null());
    Ok(documents)
}

struct NodeReader<'a> {
    events: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Rc<Node>>,
    line: usize,
}

fn too_deep() -> String {
    format!("it is nested more deeply than the limit of {DEPTH_MAX} levels")
}

impl<'a> NodeReader<'a> {
    fn children(&mut self, depth: usize) -> Result<Vec<Rc<Node>>, String> {
        std::iter::from_fn(|| self.node(depth).transpose()).collect()
    }

    fn entries(&mut self, depth: usize) -> Result<Vec<(String, Rc<Node>)>, String> {
        let (mut entries, mut seen) = (Vec::new(), BTreeSet::new());
        while let Some(key) = self.node(depth)? {
            // YAML's own limit for a key on one line. An alias could otherwise repeat a huge one.
            let key = key.text().filter(|key| key.len() <= 1024).ok_or("a key must be a text of at most 1024 bytes")?;
            if !seen.insert(key.to_owned()) {
                return Err(format!("it is not valid YAML: the key `{key}` is there twice"));
            }
            entries.extend(self.node(depth)?.map(|value| (key.to_owned(), value)));
        }
        Ok(entries)
    }

    /// The next node, or none at the end of its collection.
    fn node(&mut self, depth: usize) -> Result<Option<Rc<Node>>, String> {
        if depth > DEPTH_MAX {
            return Err(too_deep());
        }
        let Some(event) = self.event()? else { return Ok(None) };
        let (anchor, is_text) = (event.anchor_id(), event.tag().is_some_and(|tag| tag.is_yaml_core_schema_tag("str")));
        let tag = match event.tag().filter(|tag| tag.is_custom()).map(|tag| tag.suffix()) {
            None | Some("merge") => None,
            Some("override") => Some(Tag::Override),
            Some("reset") => Some(Tag::Reset),
            Some(other) => return Err(format!("the tag !{other} is unknown; quote a value that begins with `!`")),
        };
        let content = match event {
            Event::Alias { anchor_id: id, .. } => {
                return Ok(Some(Rc::clone(self.anchors.get(&id).ok_or("an alias contains itself")?)));
            }
            Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } if !is_text => {
                Content::Plain(value.into_owned())
            }
            Event::Scalar { value, .. } => Content::Quoted(value.into_owned()),
            Event::SequenceStart { .. } => Content::Sequence(self.children(depth + 1)?),
            Event::MappingStart { .. } => Content::Mapping(self.entries(depth + 1)?),
            _ => return Ok(None),
        };
        let node = Rc::new(Node::new(content, tag));
        self.anchors.extend(anchor.map(|id| (id, Rc::clone(&node))));
        if node.levels > DEPTH_MAX { Err(too_deep()) } else { Ok(Some(node)) }
    }

    /// The next event that begins or ends a node.
    fn event(&mut self) -> Result<Option<Event<'a>>, String> {
        for next in &mut self.events {
            let (event, span) = next.map_err(|error| {
                self.line = error.marker().line();
                match error.kind() {
                    granit_parser::ErrorKind::RecursionLimitExceeded => too_deep(),
                    _ => format!("it is not valid YAML: {}", error.info()),
                }
            })?;
            self.line = span.start.line();
            if event.is_node() || matches!(event, Event::SequenceEnd { .. } | Event::MappingEnd { .. }) {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }
}

/// A tree in block style. Scalars have JSON's quotes, which every version of YAML reads as text.
pub fn print(value: &Value) -> String {
    let indented = |value: &Value| print(value).replace('\n', "\n  ");
    let entry = |(key, value): (&String, &Value)| {
        let is_word = key.starts_with(|c: char| c.is_ascii_alphabetic()) && godwit_options::is_name(key);
        let key = if is_word { key.clone() } else { Value::from(key.as_str()).to_string() };
        let is_block = value.get(0).is_some() || value.as_object().is_some_and(|entries| !entries.is_empty());
        format!("{key}:{}{}", if is_block { "\n  " } else { " " }, indented(value))
    };
    let lines: Vec<String> = match value {
        Value::Object(entries) => entries.iter().map(entry).collect(),
        Value::Array(items) => items.iter().map(|item| format!("- {}", indented(item))).collect(),
        _ => Vec::new(),
    };
    if lines.is_empty() { value.to_string() } else { lines.join("\n") }
}
