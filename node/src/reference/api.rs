//! The API reference, from the OpenAPI document.

use std::collections::BTreeMap;

use godwit_api::caller::UserRole;
use godwit_api::permissions::Access;
use serde_json::Value;

use super::{Page, link, one_line};

pub fn page() -> Page {
    let document = serde_json::to_value(godwit_api::routes::document()).unwrap();
    let mut page = Page::new("HTTP API", "node/interface/api/src");
    page.block(
        "A site serves its API on the UNIX socket `api_socket`, which only its owner can open. With `api_listen` in the\n\
         [settings](settings.md#api) it also listens on TCP, where a request needs a session or a bearer token: see\n\
         [Users and the dashboard](../users.md). The table of routes gives the least role of each.",
    );
    page.code(
        "sh",
        "curl --unix-socket /run/godwit/api.sock http://localhost/v1/status\n\
         curl -H \"authorization: Bearer $(cat /etc/godwit/api.token)\" http://127.0.0.1:4180/v1/status",
    );
    page.block(
        "Bodies are JSON unless a route names another content type, and a request with a body needs the header\n\
         `content-type: application/json`. An error response has a [Fault](#fault) as its body: branch on its\n\
         `kind` and `code`, and not on its words. Ids and hashes are hexadecimal strings. Later versions may add fields to a response.",
    );
    let routes: Vec<(String, &Value)> = entries(&document["paths"])
        .flat_map(|(path, methods)| {
            entries(methods).map(move |(method, operation)| (format!("`{} {path}`", method.to_uppercase()), operation))
        })
        .collect();
    page.block("## Routes");
    page.table(
        ["Route", "Purpose", "Role"],
        routes.iter().map(|(title, route)| [link(title), text(&route["summary"]).to_owned(), role(title)]),
    );
    for (title, operation) in &routes {
        page.block(&format!("### {title}"));
        route(&mut page, operation);
    }
    page.block("## Schemas");
    for (name, definition) in entries(&document["components"]["schemas"]) {
        page.block(&format!("### {name}"));
        schema(&mut page, definition);
    }
    page
}

fn role(title: &str) -> String {
    let (method, path) = title.trim_matches('`').split_once(' ').unwrap();
    match Access::of(&method.parse().unwrap(), path) {
        Access::Public => "anyone".to_owned(),
        Access::Root => "root, on the socket".to_owned(),
        Access::Any(role) | Access::Site(role @ UserRole::Admin) => role.to_string(),
        Access::Site(role) => format!("{role} without a tenant"),
    }
}

fn route(page: &mut Page, operation: &Value) {
    page.block(text(&operation["summary"]));
    page.block(text(&operation["description"]));
    let row = |parameter: &Value| {
        let (name, place) = (format!("`{}`", text(&parameter["name"])), text(&parameter["in"]).to_owned());
        [name, place, type_of(&parameter["schema"]).replace(" or null", ""), description(parameter)]
    };
    page.table(["Parameter", "In", "Type", "Description"], items(&operation["parameters"]).iter().map(row));
    let request = operation.get("requestBody").map(|request| format!("- Request: {}", body(request)));
    let responses = entries(&operation["responses"])
        .filter(|(status, _)| *status != "default")
        .map(|(status, response)| format!("- Response {status}: {}", body(response)));
    page.block(&request.into_iter().chain(responses).collect::<Vec<_>>().join("\n"));
}

/// The type, content type and description of a request or response.
fn body(message: &Value) -> String {
    let content = match entries(&message["content"]).next() {
        None => "no body".to_owned(),
        Some(("application/json", content)) => type_of(&content["schema"]),
        Some((media, content)) if content["schema"].get("$ref").is_some() => {
            format!("`{media}` of {}", type_of(&content["schema"]))
        }
        Some((media, _)) => format!("`{media}`"),
    };
    match text(&message["description"]) {
        "" => content,
        description => format!("{content}. {description}."),
    }
}

fn schema(page: &mut Page, definition: &Value) {
    let about = text(&definition["description"]);
    page.block(about);
    if definition.get("properties").is_some() {
        fields(page, definition);
    } else if items(&definition["oneOf"]).iter().any(|variant| variant.get("properties").is_some()) {
        items(&definition["oneOf"]).iter().for_each(|variant| schema(page, variant));
    } else if items(&definition["enum"]).is_empty()
        || items(&definition["enum"]).iter().any(|value| !about.contains(&format!("`{}`", text(value))))
    {
        page.block(&format!("Either {}.", type_of(definition)));
    }
}

fn fields(page: &mut Page, object: &Value) {
    let row = |(name, field): (&str, &Value)| {
        let required =
            if items(&object["required"]).iter().any(|required| text(required) == name) { "yes" } else { "no" };
        [format!("`{name}`"), type_of(field), required.to_owned(), description(field)]
    };
    let mut fields: Vec<_> = entries(&object["properties"]).collect();
    // The tag of a variant comes first.
    fields.sort_by_key(|(_, field)| field.get("enum").is_none());
    page.table(["Field", "Type", "Required", "Description"], fields.into_iter().map(row));
}

fn type_of(schema: &Value) -> String {
    let either = |mut types: Vec<String>| {
        types.sort_by_key(|name| name == "null");
        types.join(" or ")
    };
    if let Some(name) = text(&schema["$ref"]).strip_prefix("#/components/schemas/") {
        return link(name);
    }
    if let Some(variants) = schema["oneOf"].as_array() {
        return either(variants.iter().map(type_of).collect());
    }
    if let Some(values) = schema["enum"].as_array() {
        return either(values.iter().map(|value| format!("`{}`", text(value))).collect());
    }
    let name = |kind: &Value| match (text(kind), &schema["additionalProperties"]) {
        ("array", _) => format!("array of {}", type_of(&schema["items"])),
        ("object", values @ Value::Object(schema)) if !schema.is_empty() => format!("map of {}", type_of(values)),
        ("", _) => panic!("the reference cannot show the schema {schema}"),
        (kind, _) => kind.to_owned(),
    };
    match &schema["type"] {
        Value::Array(kinds) => either(kinds.iter().map(name).collect()),
        kind => name(kind),
    }
}

/// A field's description. That of an optional reference is inside its `oneOf`.
fn description(field: &Value) -> String {
    let mut places = std::iter::once(field).chain(items(&field["oneOf"]));
    one_line(places.find_map(|place| place["description"].as_str()).unwrap_or_default())
}

/// An object's entries sorted by key, whichever order `serde_json`'s features give them.
fn entries(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let entries = object.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value));
    entries.collect::<BTreeMap<_, _>>().into_iter()
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
