//! Tests of supported and unsupported values.

use super::*;

impl Variables {
    pub(in crate::telemetry::export) fn of(given: &[(&str, &str)]) -> Self {
        let given = given.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        Self::new(crate::telemetry::otel_variables(given), false)
    }

    /// The names of the variables that were ignored.
    pub(in crate::telemetry::export) fn ignored_names(self) -> Vec<String> {
        let name = |ignored| match ignored {
            ExportError::Variable { variable, .. } => variable,
            other => panic!("{other:?}"),
        };
        self.into_ignored().into_iter().map(name).collect()
    }
}

#[test]
fn sampler_variables_select_the_sampling() {
    let sampling = |sampler, share| {
        let mut variables =
            Variables::of(&[("OTEL_TRACES_SAMPLER", sampler), ("OTEL_TRACES_SAMPLER_ARG", share)]);
        (variables.sampling(), variables.ignored_names().len())
    };
    assert_eq!(sampling("", ""), (Sampling::Always, 0));
    assert_eq!(sampling("ParentBased_Always_Off", ""), (Sampling::Never, 0));
    for name in ["traceidratio", "parentbased_traceidratio"] {
        assert_eq!(sampling(name, "0.25"), (Sampling::Ratio(0.25), 0));
        assert_eq!(sampling(name, ""), (Sampling::Ratio(1.0), 0));
        assert_eq!([sampling(name, "2"), sampling(name, "few")], [(Sampling::Ratio(1.0), 1); 2]);
    }
    assert_eq!(sampling("jaeger_remote", "endpoint=http://localhost:14250"), (Sampling::Always, 1));
}

#[test]
fn numbers_that_the_sdk_cannot_handle_are_ignored() {
    let batches = |value: &str| {
        let names = ["OTEL_BSP_MAX_QUEUE_SIZE", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "OTEL_BSP_SCHEDULE_DELAY"];
        let mut variables = Variables::of(&names.map(|name| (name, value)));
        (variables.batches("BSP", 5000), names.len() - variables.into_ignored().len())
    };
    let defaults = batches("").0;
    for bad in ["0", "-1", "5s", "1.5", "99999999999999999999", "9999999999999"] {
        assert_eq!(batches(bad), (defaults, 0), "{bad}");
    }
    assert_eq!(batches("100"), (Batches { queue: 100, batch: 100, delay: Duration::from_millis(100) }, 3));
    let interval = |value| Variables::of(&[("OTEL_METRIC_EXPORT_INTERVAL", value)]).interval().as_secs();
    assert_eq!(["5000", "0", ""].map(interval), [5, 60, 60]);
}

#[test]
fn unsupported_propagators_and_switches_are_reported_and_ignored() {
    let report = |name, value| {
        let mut variables = Variables::of(&[(name, value)]);
        variables.check_propagators();
        (variables.switch("OTEL_SDK_DISABLED") == Some(true), variables.ignored_names().len())
    };
    for supported in ["tracecontext, Baggage", "baggage", ""] {
        assert_eq!(report("OTEL_PROPAGATORS", supported), (false, 0), "{supported}");
    }
    for invalid in ["tracecontext,baggage,b3", "none", "xray"] {
        assert_eq!(report("OTEL_PROPAGATORS", invalid), (false, 1), "{invalid}");
    }
    assert_eq!(
        ["TRUE", "False", "1"].map(|given| report("OTEL_SDK_DISABLED", given)),
        [(true, 0), (false, 0), (false, 1)]
    );
}
