//! The files of `configMap`, `secret`, `downwardAPI` and `projected` volumes.

use std::collections::BTreeMap;

use godwit_options::pod_data::{DataFile, DataMount, check_size};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{DownwardAPIVolumeFile, KeyToPath, Volume};

use super::references::Reference;
use super::{DataSources, cleaned};
use crate::{Resources, Template};

const DEFAULT_MODE: i32 = 0o644;

/// The permissions that an `fsGroup` adds to a file of a read-only volume.
const GROUP_MODE: u32 = 0o440;

/// One source of a volume's files.
pub(super) enum Projection<'a> {
    /// These keys of an object, or all if none is listed.
    Object(Reference, &'a [KeyToPath]),
    Downward(&'a [DownwardAPIVolumeFile]),
    /// The path of a service account's token.
    Token(&'a str),
}

/// Whether a volume's files come from the API server.
pub(crate) fn is_data(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

pub(super) fn has_token(volume: &Volume) -> bool {
    projections(volume).iter().any(|projection| matches!(projection, Projection::Token(_)))
}

pub(super) fn projections<'a>(volume: &'a Volume) -> Vec<Projection<'a>> {
    let object = |is_secret: bool, name: &str, optional: Option<bool>, items: Option<&'a [KeyToPath]>| {
        Projection::Object(Reference::new(is_secret, name, optional), items.unwrap_or_default())
    };
    let mut all = Vec::new();
    if let Some(it) = &volume.secret {
        all.push(object(true, it.secret_name.as_deref().unwrap_or_default(), it.optional, it.items.as_deref()));
    }
    all.extend(volume.config_map.iter().map(|it| object(false, &it.name, it.optional, it.items.as_deref())));
    all.extend(volume.downward_api.iter().filter_map(|it| it.items.as_deref()).map(Projection::Downward));
    for source in volume.projected.iter().flat_map(|it| &it.sources).flatten() {
        all.extend(source.secret.iter().map(|it| object(true, &it.name, it.optional, it.items.as_deref())));
        all.extend(source.config_map.iter().map(|it| object(false, &it.name, it.optional, it.items.as_deref())));
        all.extend(source.downward_api.iter().filter_map(|it| it.items.as_deref()).map(Projection::Downward));
        all.extend(source.service_account_token.iter().map(|it| Projection::Token(&it.path)));
    }
    all
}

fn default_mode(volume: &Volume) -> i32 {
    let modes = [
        volume.secret.as_ref().and_then(|it| it.default_mode),
        volume.config_map.as_ref().and_then(|it| it.default_mode),
        volume.downward_api.as_ref().and_then(|it| it.default_mode),
        volume.projected.as_ref().and_then(|it| it.default_mode),
    ];
    modes.into_iter().flatten().next().unwrap_or(DEFAULT_MODE)
}

pub(super) fn fs_group(template: &Template) -> Option<u32> {
    template.spec.security_context.as_ref()?.fs_group?.try_into().ok()
}

/// The part of a volume that a `subPath` selects. One that does not exist is an empty directory, as with the kubelet.
pub(super) fn part(mut files: BTreeMap<String, DataFile>, sub_path: &str) -> DataMount {
    let sub_path = cleaned(sub_path);
    if sub_path.is_empty() {
        return DataMount::Directory(files);
    }
    if let Some(file) = files.remove(&sub_path) {
        return DataMount::File(file);
    }
    let prefix = sub_path + "/";
    let inside = |(path, file): (String, DataFile)| Some((path.strip_prefix(&prefix)?.to_owned(), file));
    DataMount::Directory(files.into_iter().filter_map(inside).collect())
}

impl DataSources {
    /// A volume's files by their paths. A token is an empty file.
    pub(super) fn files(
        &self,
        volume: &Volume,
        template: &Template,
        limits: &Resources,
    ) -> Result<BTreeMap<String, DataFile>, String> {
        let (mut files, mut bytes) = (BTreeMap::new(), 0);
        let added = fs_group(template).map_or(0, |_| GROUP_MODE);
        let mut add = |path: &str, content: &[u8], mode: Option<i32>| {
            let mode = mode.unwrap_or_else(|| default_mode(volume)).cast_unsigned() | added;
            files.insert(cleaned(path), DataFile { content: ByteString(content.to_vec()), mode });
            bytes += content.len();
            check_size(bytes)
        };
        for projection in projections(volume) {
            match projection {
                Projection::Object(wanted, []) => {
                    let object = self.object(&wanted)?.into_iter();
                    for (key, content) in object.flat_map(|it| it.data.iter().chain(&it.binary_data)) {
                        add(key, content, None)?;
                    }
                }
                Projection::Object(wanted, items) => {
                    for item in items {
                        if let Some(content) = self.value(&wanted, &item.key)? {
                            add(&item.path, content, item.mode)?;
                        }
                    }
                }
                Projection::Downward(items) => {
                    for item in items {
                        let text = match &item.resource_field_ref {
                            Some(selector) => self.resource(selector, template.container(), limits)?,
                            None => self.field(item.field_ref.as_ref().map_or("", |it| it.field_path.as_str()))?,
                        };
                        add(&item.path, text.as_bytes(), item.mode)?;
                    }
                }
                Projection::Token(path) => add(path, &[], None)?,
            }
        }
        Ok(files)
    }
}
