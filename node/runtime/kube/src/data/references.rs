//! Finds the ConfigMaps and Secrets that a template names.

use std::collections::BTreeSet;
use std::fmt;

use k8s_openapi::api::core::v1::{EnvFromSource, EnvVarSource};

use super::volumes::{Projection, projections};
use crate::Template;

/// A Secret or ConfigMap that a template names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reference {
    pub is_secret: bool,
    pub name: String,
    pub key: Option<String>,
    pub is_optional: bool,
}

impl Reference {
    pub(super) fn new(is_secret: bool, name: &str, optional: Option<bool>) -> Self {
        Self { is_secret, name: name.to_owned(), key: None, is_optional: optional == Some(true) }
    }

    fn with_key(self, key: &str) -> Self {
        Self { key: Some(key.to_owned()), ..self }
    }

    /// The API server refuses a source with both. The Secret is the one that needs an operator's consent.
    pub(super) fn of_env_from(source: &EnvFromSource) -> Option<Self> {
        let secret = source.secret_ref.as_ref().map(|it| Self::new(true, &it.name, it.optional));
        secret.or_else(|| source.config_map_ref.as_ref().map(|it| Self::new(false, &it.name, it.optional)))
    }

    pub(super) fn of_variable(source: &EnvVarSource) -> Option<Self> {
        let secret = source.secret_key_ref.as_ref().map(|it| Self::new(true, &it.name, it.optional).with_key(&it.key));
        let map = source.config_map_key_ref.as_ref();
        secret.or_else(|| map.map(|it| Self::new(false, &it.name, it.optional).with_key(&it.key)))
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} {}", if self.is_secret { "Secret" } else { "ConfigMap" }, self.name)
    }
}

impl Template {
    /// The objects and keys that it names.
    pub(crate) fn references(&self) -> BTreeSet<Reference> {
        let mut all = self.used_values();
        for projection in self.spec.volumes.iter().flatten().flat_map(projections) {
            if let Projection::Object(object, _) = projection {
                all.insert(object);
            }
        }
        all
    }

    /// The keys whose values its container gets. A reference without a key stands for all keys of its object.
    pub(super) fn used_values(&self) -> BTreeSet<Reference> {
        let (container, mut all) = (self.container(), BTreeSet::new());
        for projection in self.spec.volumes.iter().flatten().flat_map(projections) {
            match projection {
                Projection::Object(object, []) => all.extend([object]),
                Projection::Object(object, items) => {
                    all.extend(items.iter().map(|item| object.clone().with_key(&item.key)));
                }
                Projection::Downward(_) | Projection::Token(_) => {}
            }
        }
        all.extend(container.env_from.iter().flatten().filter_map(Reference::of_env_from));
        all.extend(container.env.iter().flatten().filter_map(|it| Reference::of_variable(it.value_from.as_ref()?)));
        all
    }
}
