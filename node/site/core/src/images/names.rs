//! The names of uploaded images. A tenant's begin with `tenants.invalid/TENANT/`, a registry that cannot exist.

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::ListedImage;
use godwit_protocol::ImageId;

pub(super) const PRIVATE: &str = "tenants.invalid/";

/// The longest image name that a deployment accepts, in bytes, including the tenant's prefix.
const NAME_MAX: usize = 255;

/// The name prefix of the caller's uploads; empty for a caller without a tenant.
pub fn prefix(caller: &Caller) -> String {
    tenant_prefix(caller.tenant.as_deref())
}

pub(super) fn tenant_prefix(tenant: Option<&str>) -> String {
    tenant.map(|tenant| format!("{PRIVATE}{tenant}/")).unwrap_or_default()
}

/// The name under which the engine stores the caller's image, with a tag. It is checked first, because an engine refuses a
/// name only after it has loaded the image.
pub fn checked_name(caller: &Caller, name: &str) -> Result<String, ApiProblem> {
    let short = name.strip_prefix("docker.io/").unwrap_or(name);
    let full = prefix(caller) + short.strip_prefix("library/").unwrap_or(short);
    let (repository, tag) = full.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((&full, "latest"));
    let is_word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    // Docker's grammar: words that are joined by `.`, `_`, `__` or dashes.
    let is_component = |text: &str| {
        let is_joint = |joint: &[u8]| matches!(joint, b"." | b"_" | b"__") || joint.iter().all(|byte| *byte == b'-');
        let bytes = text.as_bytes();
        [bytes.first(), bytes.last()].iter().all(|end| end.is_some_and(|byte| is_word(*byte)))
            && bytes.split(|byte| is_word(*byte)).all(is_joint)
    };
    let without_port = match repository.split_once('/').and_then(|(host, path)| Some((host.split_once(':')?, path))) {
        Some(((host, port), path)) if port.parse::<u16>().is_ok() => format!("{host}/{path}"),
        _ => repository.to_owned(),
    };
    let is_tag = (1..=128).contains(&tag.len())
        && !tag.starts_with(['.', '-'])
        && tag.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
    let tagged = format!("{repository}:{tag}");
    if is_tag && tagged.len() <= NAME_MAX && repository != "sha256" && without_port.split('/').all(is_component) {
        return Ok(tagged);
    }
    let shown: String = name.chars().take(NAME_MAX).collect();
    Err(ApiProblem::new(Kind::Invalid, format!("`{shown}` cannot be the name of an uploaded image"))
        .remedy("give it a name of lower-case letters, digits, dots and dashes, with a tag if you like: app:1"))
}

/// Whether a reference that [`resolve`] or the tenant's own containers have admitted stands for an image of that tenant.
pub fn is_tenants_own(reference: &str) -> bool {
    reference.starts_with(PRIVATE) || godwit_containers::image::parse_id(reference).is_some()
}

/// The name for an image from a backup; none for an id or a digest. A tenant's backup never decides what a shared name means.
pub fn restored_name(tenant: Option<&str>, reference: &str, image: ImageId) -> Option<String> {
    let is_id = reference.len() >= godwit_api::resolve::SHORT_ID_LEN && image.to_string().starts_with(reference);
    checked_name(&Caller::local(), reference).ok().filter(|name| !is_id && name.starts_with(&tenant_prefix(tenant)))
}

/// The reference that the engine gets for a tenant's deployment, given the tenant's uploads. It is never an id or an id prefix,
/// by which an engine would find any image that it has.
pub fn resolve(caller: &Caller, reference: &str, own: &[ListedImage]) -> Result<String, ApiProblem> {
    let relative = reference.strip_prefix(&prefix(caller)).unwrap_or(reference);
    let (uploaded, id) = (checked_name(caller, relative).ok(), reference.trim_start_matches("sha256:"));
    let by_name = own.iter().flat_map(|image| &image.names).find(|name| Some(*name) == uploaded.as_ref());
    let by_id = || own.iter().find(|image| image.image.to_string() == id)?.names.first();
    if let Some(name) = by_name.or_else(by_id) {
        return Ok(name.clone());
    }
    // Docker takes the reference as part of a URL, in which `..` or `%2e` would name another image.
    let is_plain = reference.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/:@".contains(&byte))
        && reference.split('/').all(|part| part.starts_with(|first: char| first.is_ascii_alphanumeric()));
    let is_hex = reference.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_id = reference.starts_with("sha256:") || (is_hex && reference.len() == 64);
    if !is_plain || is_id || reference.to_lowercase().contains(PRIVATE) {
        return Err(ApiProblem::new(Kind::NotFound, format!("your tenant has no image `{reference}` at this site"))
            .remedy("upload it with `godwit load`, or name an image of a registry, such as redis:7"));
    }
    Ok(if is_hex { format!("{reference}:latest") } else { reference.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::tests::tenant;

    #[test]
    fn a_restored_image_gets_only_a_name_that_its_tenant_could_upload() {
        for (tenant, reference, is_named) in [
            (None, "redis:7", true),
            (None, "redis@sha256:00", false),
            (None, "000000000000", false),
            (Some("acme"), "redis:7", false),
            (Some("acme"), "tenants.invalid/acme/app:1", true),
            (Some("acme"), "tenants.invalid/other/app:1", false),
        ] {
            assert_eq!(restored_name(tenant, reference, ImageId([0; 32])).as_deref(), is_named.then_some(reference));
        }
    }

    #[test]
    fn a_name_gets_a_tag_and_one_that_an_engine_would_refuse_is_refused_first() {
        let name = |name: &str| checked_name(&Caller::local(), name).ok();
        for (given, stored) in [
            ("app", "app:latest"),
            ("docker.io/library/redis:7", "redis:7"),
            ("registry.example:5000/my--team/a__b:V1.0", "registry.example:5000/my--team/a__b:V1.0"),
        ] {
            assert_eq!(name(given).as_deref(), Some(stored));
        }
        for bad in [
            "",
            "App",
            "../app",
            "a//b",
            "a..b",
            "app:",
            "app:-1",
            "app@sha256:00",
            "sha256:00",
            "<b>",
            &"a".repeat(255),
        ] {
            assert_eq!(name(bad), None, "{bad}");
        }
        assert!(checked_name(&tenant("acme"), "../other/app").is_err());
    }

    #[test]
    fn a_tenant_runs_its_own_uploads_and_shared_names_and_nothing_by_id() {
        let (image, name) = (ImageId([7; 32]), "tenants.invalid/acme/app:latest");
        let own = [ListedImage { image, names: vec![name.to_owned()], size_bytes: None }];
        let resolved = |reference: &str| resolve(&tenant("acme"), reference, &own).ok();
        for reference in ["app", "app:latest", "docker.io/library/app", name, &format!("sha256:{image}")] {
            assert_eq!(resolved(reference).as_deref(), Some(name), "{reference}");
        }
        for (reference, shared) in
            [("app:2", "app:2"), ("registry.example:5000/app", "registry.example:5000/app"), ("db", "db:latest")]
        {
            assert_eq!(resolved(reference).as_deref(), Some(shared));
        }
        for refused in [
            "tenants.invalid/other/app",
            "docker.io/tenants.invalid/other/app",
            "tenants.invalid/acme/../other/app",
            "tenants%2einvalid/other/app",
            "x/../0808",
            "sha256:08",
            &"08".repeat(32),
        ] {
            assert_eq!(resolved(refused), None, "{refused}");
        }
    }
}
