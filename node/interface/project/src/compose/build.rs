//! Reads a service's `build` into the arguments of `docker build`.

use std::path::Path;

use serde_json::Value;

use super::keys::Keys;
use super::variables::Variables;

/// How a service's image is built.
#[derive(Clone, Debug, Default)]
pub struct ImageBuild {
    /// A directory or a URL.
    pub context: String,
    /// The options of `docker build`, without tags.
    pub options: Vec<String>,
    /// The image's further names.
    pub tags: Vec<String>,
    /// The variables that hold the build's secrets.
    pub environment: Vec<(String, String)>,
    /// The Dockerfile's text, if the Compose file has it.
    pub inline: Option<String>,
    /// Whether an absent image is pulled first, and built only if that fails.
    pub may_pull: bool,
    /// Whether each `apply` builds it.
    pub is_always_built: bool,
    /// Why this machine cannot build it. That is no error while the site has the image.
    pub obstacle: Option<String>,
}

/// `secrets` is the project's section of that name.
pub(super) fn read(service: &mut Keys<'_>, secrets: &Value, variables: &Variables) -> Option<ImageBuild> {
    let value = service.take("build")?;
    service.ok("build", service.findings.allow_path("upload the image and name it in `image`"))?;
    let (mut keys, policy) = (service.nested("build", value), service.peek("pull_policy").unwrap_or_default());
    let mut build = ImageBuild {
        context: keys.text("context").unwrap_or_default(),
        options: options(&mut keys),
        tags: keys.texts("tags"),
        inline: keys.text("dockerfile_inline"),
        may_pull: service.peek("image").is_some() && policy != "never",
        is_always_built: policy == "build",
        ..ImageBuild::default()
    };
    // Of several platforms, `docker compose up` builds only this machine's.
    let only = <[String; 1]>::try_from(keys.texts("platforms")).ok().map(|[only]| only);
    let platform = service.text("platform").filter(|platform| !platform.is_empty()).or(only);
    build.options.extend(platform.map(|platform| format!("--platform={platform}")));
    if let Some(name) = keys.text("dockerfile") {
        let is_local = build.context.starts_with('/');
        let file = Path::new(if is_local { build.context.as_str() } else { "" }).join(name);
        let lower = file.with_file_name("dockerfile");
        let file =
            if is_local && file.ends_with("Dockerfile") && !file.exists() && lower.exists() { lower } else { file };
        build.obstacle = (is_local && !file.exists()).then(|| format!("{} does not exist", file.display()));
        build.options.push(format!("--file={}", file.display()));
    }
    if build.options.iter().any(|option| option.starts_with("--build-context=") && option.contains("=service:")) {
        build.obstacle =
            Some("a context cannot be `service:NAME`; use `docker-image://IMAGE` and `depends_on`".to_owned());
    }
    for item in keys.items("secrets") {
        build.add_secret(keys.nested("secrets", item), secrets, variables);
    }
    Some(build)
}

impl ImageBuild {
    fn add_secret(&mut self, mut secret: Keys<'_>, declared: &Value, variables: &Variables) {
        ["uid", "gid", "mode"].iter().for_each(|key| secret.ignore(key, "the Dockerfile's `--mount` sets it"));
        let source = secret.text("source").unwrap_or_default();
        let id = secret.text("target").unwrap_or_else(|| source.clone());
        match ["file", "environment"].map(|key| declared[&source][key].as_str()) {
            [Some(file), _] => self.options.push(format!("--secret=id={id},src={file}")),
            [_, Some(name)] => {
                // Under its own name, a project's variable could configure Docker.
                let carrier = format!("BUILD_SECRET_{}", self.environment.len());
                self.options.push(format!("--secret=id={id},env={carrier}"));
                self.environment.push((carrier, variables.get(name).unwrap_or_default().to_owned()));
            }
            _ => secret.fail("", format!("`{source}` is no top-level secret with `file` or `environment`")),
        }
    }
}

fn options(keys: &mut Keys<'_>) -> Vec<String> {
    let mut options = Vec::new();
    for key in ["target", "network", "shm_size", "cache_from", "cache_to", "no_cache_filter"] {
        options.extend(keys.texts(key).iter().map(|value| format!("--{}={value}", key.replace('_', "-"))));
    }
    for (key, flag) in [("no_cache", "--no-cache"), ("pull", "--pull"), ("privileged", "--allow=security.insecure")] {
        options.extend((keys.flag(key) == Some(true)).then(|| flag.to_owned()));
    }
    for (key, flag) in
        [("args", "build-arg"), ("labels", "label"), ("additional_contexts", "build-context"), ("ssh", "ssh")]
    {
        options.extend(keys.pairs(key).into_iter().map(|(name, value)| match value {
            Some(value) => format!("--{flag}={name}={value}"),
            None => format!("--{flag}={name}"),
        }));
    }
    options.extend(keys.texts("entitlements").iter().map(|name| format!("--allow={name}")));
    options.extend(keys.texts("extra_hosts").iter().map(|host| format!("--add-host={}", host.replacen('=', ":", 1))));
    let limits = super::service::ulimits(keys);
    options.extend(limits.iter().map(|(name, limit)| format!("--ulimit={name}={}:{}", limit.soft, limit.hard)));
    for key in ["isolation", "provenance", "sbom"] {
        keys.ignore(key, "a site takes one plain image");
    }
    options
}
