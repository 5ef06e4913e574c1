//! The variables by which a container finds a Service, such as `REDIS_SERVICE_HOST`.

use k8s_openapi::api::core::v1::Service;

/// The variables of a Service; none for one without a cluster address.
pub(super) fn variables(service: &Service) -> Vec<(String, String)> {
    let spelled = |name: &str| name.to_uppercase().replace('-', "_");
    let Some(spec) = &service.spec else { return Vec::new() };
    let Some(address) = spec.cluster_ip.as_deref().filter(|it| !["", "None"].contains(it)) else { return Vec::new() };
    let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
    let mut all = vec![("SERVICE_HOST".to_owned(), address.to_owned())];
    for (index, port) in spec.ports.iter().flatten().enumerate() {
        let (number, protocol) = (port.port.to_string(), port.protocol.as_deref().unwrap_or("TCP"));
        let (link, scheme) = (format!("PORT_{number}_{protocol}"), protocol.to_lowercase());
        let url = format!("{scheme}://{host}:{number}");
        if index == 0 {
            all.extend([("SERVICE_PORT".to_owned(), number.clone()), ("PORT".to_owned(), url.clone())]);
        }
        all.extend(port.name.iter().map(|name| (format!("SERVICE_PORT_{}", spelled(name)), number.clone())));
        let parts = [("", url), ("_PROTO", scheme), ("_PORT", number), ("_ADDR", address.to_owned())];
        all.extend(parts.map(|(suffix, value)| (format!("{link}{suffix}"), value)));
    }
    let prefix = spelled(service.metadata.name.as_deref().unwrap_or_default());
    all.into_iter().map(|(name, value)| (format!("{prefix}_{name}"), value)).collect()
}
