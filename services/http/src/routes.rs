//! Names a request by its route. The route `order` of a GET is the submethod `get:order`.
//!
//! The server's node decides on the route, and applies the rules. Callers only read the table for their own
//! timeouts, retries and telemetry, so a released or outdated caller gains no right.

pub(crate) mod directory;
mod pattern;
pub(crate) mod spellings;
mod tree;

use std::{collections::BTreeMap, sync::Arc};

use http::{HeaderMap, Method};

use self::{pattern::Pattern, tree::Tree};
use crate::{
    contract::{self, SAFE_VERBS, VERBS},
    profile::{Profile, ProfileError, Route, check_name},
    statuses::Statuses,
};

/// The routes of a profile, ready for requests.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) profile: Profile,
    /// The verbs, and then the submethods.
    pub(crate) methods: Vec<MeshMethod>,
    /// The written routes, and then the operations.
    trees: [Tree; 2],
}

/// A verb, or a route with one verb.
#[derive(Debug)]
pub(crate) struct MeshMethod {
    /// Such as `get` or `get:order`.
    pub(crate) name: Arc<str>,
    pub(crate) verb: usize,
    /// Such as `GET /orders/{id}`. Empty for a verb.
    pub(crate) patterns: Vec<String>,
    pub(crate) is_idempotent: bool,
    pub(crate) fail_on: Statuses,
    pub(crate) retry_on: Statuses,
}

/// The methods that a request may reach, as indices into [`Table::methods`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Reach {
    /// The one that it calls.
    pub(crate) method: usize,
    /// Those that some server would run instead, because of an override or of the spelling of the path.
    pub(crate) others: Vec<usize>,
}

impl Table {
    /// The table of a service without a profile.
    pub(crate) fn plain() -> Self {
        Self::new(Profile::new()).expect("an empty profile is valid")
    }

    pub(crate) fn new(profile: Profile) -> Result<Self, ProfileError> {
        let mut table = Self { profile: Profile::new(), methods: Vec::new(), trees: Default::default() };
        table.methods.extend((0..VERBS.len()).map(|verb| MeshMethod::new(&profile, verb, None)));
        let mut settings = BTreeMap::new();
        for route in &profile.routes {
            let has_settings =
                route.idempotent.is_some() || route.fail_on.is_some() || route.retry_on.is_some();
            if has_settings && settings.insert(&*route.name, route).is_some() {
                return Err(route.error("its settings are given twice; keep them in one place"));
            }
        }
        let mut numbers = BTreeMap::new();
        for (tier, routes) in [&profile.routes, &profile.operations].into_iter().enumerate() {
            for route in routes.iter().filter(|route| !route.paths.is_empty()) {
                let number_of = |methods: &mut Vec<MeshMethod>, verb| {
                    *numbers.entry((&*route.name, verb)).or_insert_with(|| {
                        let route = settings.get(&*route.name).copied().unwrap_or(route);
                        methods.push(MeshMethod::new(&profile, verb, Some(route)));
                        methods.len() - 1
                    })
                };
                table.add(tier, route, number_of).map_err(|why| route.error(&why))?;
            }
        }
        profile.routes.iter().try_for_each(|route| table.check_settings(route))?;
        Ok(Self { profile, ..table })
    }

    fn add(
        &mut self,
        tier: usize,
        route: &Route,
        mut number_of: impl FnMut(&mut Vec<MeshMethod>, usize) -> usize,
    ) -> Result<(), String> {
        check_name(&route.name)?;
        for path in &route.paths {
            let pattern = Arc::new(Pattern::parse(path).map_err(|why| format!("the path {path:?} {why}"))?);
            for (verb, methods) in tree::Methods::of(&route.methods)? {
                let number = number_of(&mut self.methods, verb);
                self.methods[number].patterns.push(format!("{methods} {path}"));
                let earlier = self.trees[tier].insert(&pattern, verb, methods, number);
                // Documents repeat a path with other names of parameters.
                if let Some(other) = earlier.filter(|other| tier == 0 && *other != number) {
                    return Err(format!("{} has the same method and path, {path}", self.methods[other].name));
                }
            }
        }
        Ok(())
    }

    /// Refuses settings that would have no effect.
    fn check_settings(&self, route: &Route) -> Result<(), ProfileError> {
        let mut methods = self.methods.iter().filter(|it| it.route() == Some(&route.name)).peekable();
        if methods.peek().is_none() || (route.paths.is_empty() && !route.methods.is_empty()) {
            return Err(
                route.error("it needs a path, or only settings for an OpenAPI operation of that name")
            );
        }
        if route.retry_on.as_ref().is_some_and(|it| !it.is_empty()) && !methods.any(|it| it.is_idempotent) {
            return Err(route.error("`retry_on` needs `idempotent = true`, because the request runs twice"));
        }
        Ok(())
    }

    pub(crate) const fn has_routes(&self) -> bool {
        self.methods.len() > VERBS.len()
    }

    /// The method that a request calls: the first route that a spelling of its path matches, or else its `verb`.
    pub(crate) fn select(&self, verb: usize, method: &[u8], path: &str) -> usize {
        let mut found = None;
        if self.has_routes() {
            spellings::each(path, |path| {
                found = self.find(verb, method, path).into_iter().find(|number| *number != verb);
                found.is_none()
            });
        }
        found.unwrap_or(verb)
    }

    /// All methods that a request may reach. `verb` is the one that it [calls](contract::called_verb). Returns `None` if
    /// there are too many spellings.
    pub(crate) fn reach(
        &self,
        verb: usize,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
    ) -> Option<Reach> {
        let selected = self.select(verb, method.as_str().as_bytes(), path);
        let mut others = Vec::new();
        let mut add = |number| {
            if number != selected && !others.contains(&number) {
                others.push(number);
            }
        };
        let replacements = headers.iter().filter(|(name, _)| is_path_override(name.as_str()));
        let replacements = Vec::from_iter(replacements.map(|(_, it)| String::from_utf8_lossy(it.as_bytes())));
        let mut budget = spellings::Budget::default();
        for method in contract::overrides(headers).chain([method.clone()]) {
            let verb = contract::verb(&method);
            if !self.has_routes() {
                add(verb);
                continue;
            }
            for path in replacements.iter().filter_map(|target| target.split('?').next()).chain([path]) {
                budget.each(path, |path| {
                    self.find(verb, method.as_str().as_bytes(), path).into_iter().for_each(&mut add);
                    true
                });
                if budget.is_exhausted() {
                    return None;
                }
            }
        }
        Some(Reach { method: selected, others })
    }

    /// Whether a request may run twice, whichever route a server gives it to.
    pub(crate) fn is_idempotent(&self, reach: &Reach) -> bool {
        reach.all().all(|number| self.methods[number].is_idempotent)
    }

    /// The method of one spelling at a strict server, and at one that ignores case and a final slash.
    fn find(&self, verb: usize, method: &[u8], path: &str) -> [usize; 2] {
        let first = |is_strict| self.trees.iter().find_map(|tree| tree.find(verb, method, path, is_strict));
        match first(false) {
            None => [verb; 2],
            Some(found) if found.is_exact => [found.number; 2],
            Some(lenient) => [first(true).map_or(verb, |strict| strict.number), lenient.number],
        }
    }
}

/// Some servers take the path from these headers. CGI reads `_` as `-`.
fn is_path_override(name: &str) -> bool {
    name.ends_with("url") && matches!(&*name.replace('_', "-"), "x-original-url" | "x-rewrite-url")
}

// === impl Reach, MeshMethod, Route ===

impl Reach {
    pub(crate) fn all(&self) -> impl Iterator<Item = usize> + Clone {
        [self.method].into_iter().chain(self.others.iter().copied())
    }
}

impl MeshMethod {
    fn new(profile: &Profile, verb: usize, route: Option<&Route>) -> Self {
        let fail_on = route.and_then(|it| it.fail_on.clone()).or_else(|| profile.fail_on.clone());
        let fail_on = fail_on.unwrap_or_else(Statuses::server_faults);
        let retry_on = route.and_then(|it| it.retry_on.clone()).or_else(|| profile.retry_on.clone());
        Self {
            name: route
                .map_or_else(|| VERBS[verb].into(), |it| format!("{}:{}", VERBS[verb], it.name).into()),
            verb,
            patterns: Vec::new(),
            is_idempotent: route.and_then(|it| it.idempotent).unwrap_or(verb < SAFE_VERBS),
            // Another instance would not know the session.
            retry_on: retry_on
                .or_else(|| profile.sticky.is_none().then(|| fail_on.clone()))
                .unwrap_or_default(),
            fail_on,
        }
    }

    /// The name of the route.
    pub(crate) fn route(&self) -> Option<&str> {
        self.name.get(VERBS[self.verb].len() + 1..)
    }
}

impl Route {
    fn error(&self, why: &str) -> ProfileError {
        ProfileError(format!("the route {:?}: {why}", self.name))
    }
}

#[cfg(test)]
mod tests;
