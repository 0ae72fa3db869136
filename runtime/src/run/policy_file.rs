//! Parses the TOML file of a traffic policy. Each mistake is reported with its line.

mod table;

use std::{collections::BTreeMap, time::Duration};

use self::table::{Field, Result, Table};
use crate::{
    call::pattern::{CallPattern, CallerPattern},
    policy::{
        Policy, PolicyError,
        model::{
            Canary, Defaults, Deny, Ejection, Fault, FaultOutcome, Limit, Scope, ServicePolicy, Setting,
            Share,
        },
    },
    run::toml_file::{self, SyntaxError},
};

/// Maximum size of a policy file in bytes. A larger file is rejected.
const POLICY_FILE_BYTES_MAX: usize = 64 * 1024;
/// Maximum duration of an injected fault, and of any other time in a policy. A longer one is rejected.
const POLICY_TIME_MAX: Duration = Duration::from_hours(24);
/// Maximum weight, share of a split, burst or number of retries in a policy.
const POLICY_NUMBER_MAX: u32 = 1_000_000;
/// The default steps of a canary: 5, 25 and 50 %.
const STEPS: [Share; 3] = [Share(50_000), Share(250_000), Share(500_000)];
/// The default minimum duration of a canary's step.
const HOLD: Duration = Duration::from_mins(2);
/// The default tolerance of a canary: 0.5 %.
const TOLERANCE: Share = Share(5000);

impl Policy {
    /// Parses a policy from TOML. Needs the feature `run`.
    ///
    /// ```
    /// let policy = qmesh::policy::Policy::parse("[service.\"shop.Stock\"]\ntimeout = \"2s\"")?;
    /// # Ok::<(), qmesh::policy::PolicyError>(())
    /// ```
    ///
    /// # Errors
    /// The first mistake, with its line.
    pub fn parse(text: &str) -> Result<Self> {
        let lines = text.trim_end().lines();
        let source: String = lines.flat_map(|line| [line.trim_end(), "\n"]).collect();
        if source.len() > POLICY_FILE_BYTES_MAX {
            let what = format!("the policy exceeds {POLICY_FILE_BYTES_MAX} bytes: use patterns with *");
            return Err(PolicyError { line: source.lines().count(), what });
        }
        let entries = toml_file::parse(&source).map_err(|SyntaxError { line, message, hint, .. }| {
            PolicyError { line, what: format!("{message}; {hint}") }
        })?;
        let file = Table::root(&entries, &["audit", "allow", "deny", "limit", "fault", "service"])?;
        let services = file.optional("service", |field| field.map(service))?.unwrap_or_default();
        Ok(Self {
            audit: file.optional("audit", Field::flag)?.unwrap_or(false),
            allow: file.each("allow", |rule| scope(&rule.table(&["callers", "calls"])?, true))?,
            deny: file.each("deny", deny)?,
            limits: file.each("limit", limit)?,
            faults: file.each("fault", fault)?,
            services,
            source,
        })
    }
}

fn scope(rule: &Table<'_>, needs_callers: bool) -> Result<Scope> {
    let callers = match rule.optional("callers", |field| field.list(Field::parsed))? {
        None if needs_callers => return Err(rule.missing("callers", "[\"node/web-*\"]")),
        callers => callers.unwrap_or_else(|| vec![CallerPattern::All]),
    };
    let calls = rule.required("calls", "[\"shop.Stock/*\"]", |field| field.list(Field::parsed))?;
    Ok(Scope { line: rule.line(), callers, calls })
}

fn deny(field: Field<'_>) -> Result<Deny> {
    let rule = field.table(&["callers", "calls", "audit"])?;
    Ok(Deny { scope: scope(&rule, true)?, audit: rule.optional("audit", Field::flag)?.unwrap_or(false) })
}

fn limit(field: Field<'_>) -> Result<Limit> {
    let rule = field.table(&["callers", "calls", "per_instance", "burst"])?;
    let (calls, period) = rule.required("per_instance", "\"100/s\"", rate)?;
    let burst = rule.optional("burst", |field| field.number(1..=POLICY_NUMBER_MAX))?.unwrap_or(calls);
    Ok(Limit { scope: scope(&rule, false)?, every: period / calls, burst })
}

/// Parses `100/s`, `20/min` or `5/10s`.
fn rate(field: Field<'_>) -> Result<(u32, Duration)> {
    let parsed = field.text().ok().and_then(|text| {
        let (calls, period) = text.split_once('/')?;
        let one = if period.trim().starts_with(|c: char| c.is_ascii_digit()) { "" } else { "1" };
        let period =
            super::parse::durations::parse_nonzero_seconds(&format!("{one}{}", period.trim())).ok()?;
        let calls = calls.trim().parse().ok().filter(|calls| (1..=POLICY_NUMBER_MAX).contains(calls))?;
        (period <= POLICY_TIME_MAX).then_some((calls, period))
    });
    parsed.ok_or_else(|| field.expected("a rate above 0, such as \"100/s\" or \"20/min\""))
}

fn fault(field: Field<'_>) -> Result<Fault> {
    let rule = field.table(&["callers", "calls", "percent", "delay", "outcome", "for"])?;
    let outcomes = [("not_executed", FaultOutcome::NotExecuted), ("unknown", FaultOutcome::Unknown)];
    let fault = Fault {
        scope: scope(&rule, false)?,
        share: rule.required("percent", "1", share)?,
        delay: rule.optional("delay", time)?.unwrap_or_default(),
        outcome: rule.optional("outcome", |field| field.one_of(&outcomes))?,
        lasts: rule.required("for", "\"10m\", since every fault expires", time)?,
    };
    if fault.delay.is_zero() && fault.outcome.is_none() {
        return Err(rule.missing("outcome", "\"not_executed\", or delay = \"1s\""));
    }
    Ok(fault)
}

fn service(field: Field<'_>) -> Result<ServicePolicy> {
    let name = field.key();
    if name.contains('*') || format!("{name}/*").parse::<CallPattern>().is_err() {
        return Err(
            field.error(format!("`{name}` is not the name of a service: write it in full, without *"))
        );
    }
    let keys = ["timeout", "retries", "method", "hedge", "weights", "split", "canary", "testers", "ejection"];
    let table = field.table(&keys).map_err(|mut error| {
        if !name.contains('.') {
            error.what.push_str("; a service's name needs quotes: [service.\"shop.Stock\"]");
        }
        error
    })?;
    let method = |field: Field<'_>| {
        method_name(field, field.key())?;
        defaults(&field.table(&["timeout", "retries"])?)
    };
    let service = ServicePolicy {
        line: table.line(),
        defaults: defaults(&table)?,
        methods: table.optional("method", |field| field.map(method))?.unwrap_or_default(),
        hedge: table.setting("hedge", |field| field.list(|it| method_name(it, &it.text()?)))?,
        weights: table.setting("weights", |field| field.map(weight))?,
        split: table.setting("split", split)?,
        canary: table.setting("canary", canary)?,
        testers: table.setting("testers", |field| field.list(Field::parsed))?,
        ejection: table.optional("ejection", ejection)?,
    };
    if let Some((split, Setting { line, value })) = service.split.as_ref().zip(service.canary.as_ref())
        && split.value.contains_key(&value.version)
    {
        let what =
            format!("`{}` is the canary, so remove it from `split`, or remove the canary", value.version);
        return Err(PolicyError { line: *line, what });
    }
    Ok(service)
}

fn method_name(field: Field<'_>, name: &str) -> Result<String> {
    if name.contains('*') || format!("*/{name}").parse::<CallPattern>().is_err() {
        return Err(
            field.error(format!("`{name}` is not the name of a method: spell it as in `qmesh services`"))
        );
    }
    Ok(name.to_owned())
}

fn defaults(table: &Table<'_>) -> Result<Defaults> {
    let retries = table.setting("retries", |field| field.number(0..=POLICY_NUMBER_MAX))?;
    Ok(Defaults { timeout: table.setting("timeout", time)?, retries })
}

fn weight(field: Field<'_>) -> Result<u32> {
    field.number(0..=POLICY_NUMBER_MAX).map_err(|mut error| {
        error.what.push_str("; a name with a dot needs quotes: { \"1.0\" = 95 }");
        error
    })
}

fn split(field: Field<'_>) -> Result<BTreeMap<String, u32>> {
    let shares = field.map(weight)?;
    if shares.values().all(|share| *share == 0) {
        return Err(field.expected("a share above 0 for at least one version"));
    }
    Ok(shares)
}

fn canary(field: Field<'_>) -> Result<Canary> {
    let table =
        field.table(&["version", "steps", "hold", "tolerance", "deadline", "capacity", "fallback"])?;
    let steps = |field: Field<'_>| {
        let steps = field.list(share)?;
        let is_rising = steps.iter().chain([&Share::ALL]).is_sorted_by(|one, next| one < next);
        is_rising
            .then_some(steps)
            .ok_or_else(|| field.expected("rising percentages below 100, such as [5, 25, 50]"))
    };
    let version = |field: Field<'_>| match field.text()? {
        version if version.is_empty() => Err(field.expected("the version of the canary's instances")),
        version => Ok(version),
    };
    let capacity = |field: Field<'_>| if field.percent() == Some(0.0) { Ok(Share(0)) } else { share(field) };
    Ok(Canary {
        version: table.required("version", "\"2.0\"", version)?,
        steps: table.optional("steps", steps)?.unwrap_or_else(|| STEPS.to_vec()),
        hold: table.optional("hold", time)?.unwrap_or(HOLD),
        tolerance: table.optional("tolerance", share)?.unwrap_or(TOLERANCE),
        deadline: table.optional("deadline", time)?,
        capacity: table.optional("capacity", capacity)?,
        forbids_fallback: table.optional("fallback", Field::flag)? == Some(false),
        rollout: 0,
    })
}

fn ejection(field: Field<'_>) -> Result<Ejection> {
    let (table, default) =
        (field.table(&["enabled", "failures_in_a_row", "backoff_min", "backoff_max"])?, Ejection::DEFAULT);
    let in_a_row = table.optional("failures_in_a_row", |field| field.number(1..=20))?;
    let ejection = Ejection {
        enabled: table.optional("enabled", Field::flag)?.unwrap_or(default.enabled),
        failures_in_a_row: in_a_row.unwrap_or(default.failures_in_a_row),
        backoff_min: table.optional("backoff_min", time)?.unwrap_or(default.backoff_min),
        backoff_max: table.optional("backoff_max", time)?.unwrap_or(default.backoff_max),
    };
    if ejection.backoff_min > ejection.backoff_max {
        return Err(field.error("`backoff_min` exceeds `backoff_max`, whose default is 30s".to_owned()));
    }
    Ok(ejection)
}

/// A time needs its unit, since a bare number could mean seconds or milliseconds.
fn time(field: Field<'_>) -> Result<Duration> {
    let text = field.text().ok().filter(|text| text.trim().parse::<f64>().is_err());
    let time = text.and_then(|text| super::parse::durations::parse_nonzero_seconds(&text).ok());
    time.filter(|time| *time <= POLICY_TIME_MAX).ok_or_else(|| {
        field.expected("a time with its unit, above 0 and up to 24h, such as \"500ms\" or \"2m\"")
    })
}

fn share(field: Field<'_>) -> Result<Share> {
    let millionths = field.percent().map(|percent| (percent * 10_000.0).round());
    #[expect(clippy::cast_possible_truncation, reason = "the range is checked")]
    let share = millionths.filter(|it| (1.0..=1e6).contains(it)).map(|it| Share(it as u32));
    share.ok_or_else(|| field.expected("a percentage above 0 and up to 100, such as 5 or 0.5"))
}

#[cfg(test)]
mod tests;
