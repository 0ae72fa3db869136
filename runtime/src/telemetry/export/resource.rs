//! The attributes that identify the sending process in all its telemetry.

use opentelemetry::KeyValue;
use opentelemetry_sdk::{
    Resource,
    resource::{EnvResourceDetector, ResourceDetector as _, TelemetryResourceDetector},
};

use crate::{random::Random, telemetry::export::variables::Variables};

/// Describes the program. Attributes set by the user take precedence.
pub(super) fn of_program(program: &str, version: Option<&str>, variables: &mut Variables) -> Resource {
    let instance = instance_uuid([Random::default().next(), Random::default().next()]);
    let mut attributes = vec![
        KeyValue::new("service.name", program.to_owned()),
        KeyValue::new("service.instance.id", instance),
        KeyValue::new("process.pid", i64::from(std::process::id())),
    ];
    attributes.extend(version.map(|version| KeyValue::new("service.version", version.to_owned())));
    // The attribute is optional, so a host without a readable name just lacks it.
    attributes.extend(whoami::hostname().ok().map(|host| KeyValue::new("host.name", host)));
    // The process's environment counts even if the program passes other variables.
    let from_env = EnvResourceDetector::new().detect();
    attributes.extend(from_env.iter().map(|(key, value)| KeyValue::new(key.clone(), value.clone())));
    variables.pairs("OTEL_RESOURCE_ATTRIBUTES", &mut |key, value| {
        attributes.push(KeyValue::new(key.to_owned(), value.to_owned()));
        true
    });
    attributes.extend(variables.get("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)));
    attributes.retain(|attribute| !attribute.value.as_str().is_empty());
    Resource::builder_empty()
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_attributes(attributes)
        .build()
}

/// Formats random bits as a UUID (version 4 of RFC 9562), which OpenTelemetry's conventions recommend for an
/// instance id.
fn instance_uuid([high, low]: [u64; 2]) -> String {
    let (high, low) = ((high & !0xF000) | 0x4000, (low & !(0b11 << 62)) | (0b10 << 62));
    let id = format!("{high:016x}{low:016x}");
    [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-")
}

#[cfg(test)]
mod tests {
    use opentelemetry::Key;

    use super::*;

    fn attribute(resource: &Resource, key: &'static str) -> Option<String> {
        resource.get(&Key::new(key)).map(|value| value.to_string())
    }

    #[test]
    fn the_resource_identifies_the_program_its_process_and_its_host() {
        let [one, other] =
            [Some("1.2.3"), None].map(|version| of_program("shop", version, &mut Variables::of(&[])));
        assert_eq!(attribute(&one, "service.name").unwrap(), "shop");
        assert_eq!(attribute(&one, "service.version").unwrap(), "1.2.3");
        assert_eq!(attribute(&other, "service.version"), None);
        assert_eq!(attribute(&one, "process.pid").unwrap(), std::process::id().to_string());
        assert!(attribute(&one, "telemetry.sdk.name").is_some() && attribute(&one, "host.name").is_some());
        assert_ne!(attribute(&one, "service.instance.id"), attribute(&other, "service.instance.id"));
    }

    #[test]
    fn the_users_attributes_take_precedence() {
        let mut variables = Variables::of(&[
            ("OTEL_SERVICE_NAME", "till"),
            ("OTEL_RESOURCE_ATTRIBUTES", "service.name=other, host.name=a%2Cb,service.version="),
        ]);
        let resource = of_program("shop", Some("1"), &mut variables);
        let found =
            ["service.name", "host.name", "service.version"].map(|key| attribute(&resource, key).unwrap());
        assert_eq!(found, ["till", "a,b", "1"]);
    }

    #[test]
    fn an_instance_id_is_a_random_uuid() {
        assert_eq!(instance_uuid([0; 2]), "00000000-0000-4000-8000-000000000000");
        assert_eq!(instance_uuid([u64::MAX; 2]), "ffffffff-ffff-4fff-bfff-ffffffffffff");
    }
}
