//! Fuzz targets: the policy file, and the document that nodes receive.

use crate::policy::{Change, Policy, document::Document, in_force::InForce};

/// A policy file. A valid one reaches the nodes unchanged.
pub fn runtime_policy_file(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    match Policy::parse(&text) {
        Err(error) => assert!((1..=text.split(['\n', '\r']).count()).contains(&error.line), "{error}"),
        Ok(policy) => {
            assert_eq!(Policy::parse(policy.source()).as_ref(), Ok(&policy));
            let mut document = Document::default();
            document.change(&Change::Apply(policy.clone()), 0, 1).expect("a valid policy can be applied");
            let Ok(json) = document.encode() else { return };
            let document = serde_json::from_str(&json).expect("an encoded document decodes");
            assert_eq!(InForce::new(1, &document, 2).expect("its policy decodes").policy, policy);
        }
    }
}

/// The content of a signed policy.
pub fn runtime_policy(bytes: &[u8]) {
    let Ok(document) = serde_json::from_slice::<Document>(bytes) else { return };
    let Ok(in_force) = InForce::new(1, &document, 2) else { return };
    let rollouts = document.rollouts();
    for (service, rollout) in &in_force.rollouts {
        assert!(rollouts.contains(&(service.clone(), rollout.canary.rollout)));
        std::hint::black_box(rollout.progress().share(&rollout.canary));
    }
}
