//! Fuzz targets: the policy file, and the document that nodes receive.

use std::sync::Arc;

use crate::policy::{
    Policy,
    canary::Verdicts,
    document::{Document, File},
    entry::{Entries, Entry, Value},
    in_force::InForce,
};

/// A policy file. A valid one reaches the nodes unchanged.
pub fn runtime_policy_file(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    match Policy::parse(&text) {
        Err(error) => assert!((1..=text.split(['\n', '\r']).count()).contains(&error.line), "{error}"),
        Ok(policy) => {
            assert_eq!(Policy::parse(policy.source()).as_ref(), Ok(&policy));
            let mut file = File::default();
            file.push(policy.clone(), 1).expect("a valid policy can be applied");
            assert_eq!(file.current().expect("its policy decodes").policy, policy);
        }
    }
}

/// The content of a signed text: the root CA's document, or an operator's entries.
pub fn runtime_policy(bytes: &[u8]) {
    let of_document = |it: Document| vec![Value::File(File::of_document((1, 1), it.revisions))];
    let Ok(values) =
        serde_json::from_slice(bytes).map(of_document).or_else(|_| serde_json::from_slice(bytes))
    else {
        return;
    };
    let entries = values
        .into_iter()
        .zip(1..)
        .map(|(value, number)| Arc::new(Entry { number, by: String::new(), value }));
    let entries = Entries::merge(&entries.collect::<Vec<_>>());
    let Ok(in_force) = InForce::new(1, &entries, &Verdicts::new(), 2) else { return };
    let rollouts = entries.rollouts();
    for (service, rollout) in &in_force.rollouts {
        assert!(rollouts.contains(&(service.clone(), rollout.canary.rollout)));
        std::hint::black_box(rollout.progress().share(&rollout.canary));
    }
}
