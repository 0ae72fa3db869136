//! Bearer tokens, and the format of a token file.

use std::{
    collections::BTreeMap,
    sync::{Arc, Once},
};

use qmesh::{Caller, files};

use super::{
    error::CallersError,
    names::{ANONYMOUS, is_derived},
    source::Content,
    validity::{Fingerprint, fingerprint},
};

/// The shortest token in bytes.
const TOKEN_BYTES_MIN: usize = 16;

/// Bearer tokens, keyed by their digests so that lookup timing reveals nothing about them.
#[derive(Clone, Default)]
pub(super) struct Tokens {
    callers: BTreeMap<Fingerprint, Caller>,
    /// The warning for each name that a JWT has too.
    warnings: BTreeMap<String, Arc<Once>>,
}

impl Tokens {
    /// Adds the tokens in `text`, and returns their number.
    pub(super) fn add(&mut self, text: &str) -> Result<usize, CallersError> {
        let before = self.len();
        let lines = files::lines(text).map(str::trim).zip(1..);
        for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
            self.add_line(line).map_err(|why| CallersError(format!("line {number}: {why}")))?;
        }
        Ok(self.len() - before)
    }

    fn add_line(&mut self, line: &str) -> Result<(), &'static str> {
        let [name, token] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err("write a name, a space and a token");
        };
        let name = name.strip_prefix("client/").unwrap_or(name);
        let caller = Caller::outside(name)
            .filter(|_| name != ANONYMOUS)
            .ok_or("a name has 1 to 63 of a-z, 0-9, `-`, `_` and `.`, and is not `anonymous`")?;
        if is_derived(name) {
            return Err("names of this form are reserved for the subjects of JWTs");
        }
        if token.len() < TOKEN_BYTES_MIN {
            return Err("a token must have at least 16 characters; generate one with `openssl rand -hex 16`");
        }
        if token.starts_with(['"', '\'']) {
            return Err("write the token without quotes");
        }
        self.warnings.insert(name.to_owned(), Arc::new(Once::new()));
        let earlier = self.callers.insert(fingerprint(token.as_bytes()), caller);
        earlier.map_or(Ok(()), |_| Err("an earlier line has the same token"))
    }

    pub(super) fn caller(&self, token: &Fingerprint) -> Option<Caller> {
        self.callers.get(token).cloned()
    }

    /// Warns, once for each name, if the `subject` of a JWT has the name of a token. That is allowed, so that
    /// a client can move from a token to an issuer, and keep its rules and mailboxes.
    pub(super) fn warn_if_shared(&self, subject: &Caller) {
        let Some(warning) = self.warnings.get(subject.name()) else { return };
        warning.call_once(|| {
            tracing::warn!(
                target: "qmesh::callers", caller = %subject,
                "a JWT's subject has the name of a token, and so its rights; rename the token unless both \
                 belong to the same client"
            );
        });
    }
}

impl Content for Tokens {
    const KIND: &str = "tokens";
    const EMPTY: &str = "there is no token; write a name, a space and a token on each line";

    fn parse(text: &str, _is_public: bool) -> Result<Self, CallersError> {
        let mut tokens = Self::default();
        tokens.add(text)?;
        Ok(tokens)
    }

    fn len(&self) -> usize {
        self.callers.len()
    }

    fn admits(&self, token: &Fingerprint, caller: &Caller) -> bool {
        self.callers.get(token).is_some_and(|known| known.name() == caller.name())
    }
}
