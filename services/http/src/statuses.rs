//! Sets of HTTP and gRPC statuses, and what a response's status means to the mesh.

use std::{ops::RangeInclusive, str::FromStr};

use http::{HeaderMap, StatusCode};
use qmesh::Code;
use serde::Deserialize;

use crate::grpc;

/// A set of HTTP and gRPC statuses.
///
/// Its text is a list such as `429,502-504,UNAVAILABLE`, or `none`. `5xx` stands for `500-599`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Statuses {
    http: Vec<RangeInclusive<u16>>,
    grpc: Vec<Code>,
}

/// The error for a string that is no [`Statuses`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is no status: write a list such as 429,502-504,UNAVAILABLE with HTTP statuses from 200 to 599 and \
     the names of gRPC's errors, or `none`"
)]
pub struct ParseStatusesError(String);

/// The statuses of one response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Status {
    pub(crate) http: StatusCode,
    /// `None` for `OK`, and for other protocols.
    pub(crate) grpc: Option<Code>,
}

impl Statuses {
    /// What fails by default. 501 and 505 are about the request.
    pub(crate) fn server_faults() -> Self {
        Self {
            http: vec![500..=500, 502..=504, 506..=599],
            grpc: vec![Code::Unknown, Code::Internal, Code::Unavailable, Code::DataLoss],
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.http.is_empty() && self.grpc.is_empty()
    }

    pub(crate) const fn has_only_http(&self) -> bool {
        !self.http.is_empty() && self.grpc.is_empty()
    }

    pub(crate) fn contains(&self, status: Status) -> bool {
        self.http.iter().any(|range| range.contains(&status.http.as_u16()))
            || status.grpc.is_some_and(|code| self.grpc.contains(&code))
    }
}

impl FromStr for Statuses {
    type Err = ParseStatusesError;

    fn from_str(text: &str) -> Result<Self, ParseStatusesError> {
        let mut statuses = Self::default();
        if text.trim().eq_ignore_ascii_case("none") {
            return Ok(statuses);
        }
        for item in text.split(',').map(str::trim) {
            match (http_range(item), grpc::error_named(item)) {
                (Some(range), _) => statuses.http.push(range),
                (_, Some(code)) => statuses.grpc.push(code),
                (None, None) => return Err(ParseStatusesError(item.to_owned())),
            }
        }
        Ok(statuses)
    }
}

impl TryFrom<String> for Statuses {
    type Error = ParseStatusesError;

    fn try_from(text: String) -> Result<Self, ParseStatusesError> {
        text.parse()
    }
}

fn http_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = match (text.to_ascii_lowercase().strip_suffix("xx"), text.split_once('-')) {
        (Some(class), _) => {
            let first = u16::from(class.parse::<u8>().ok()?) * 100;
            (first, first + 99)
        }
        (None, Some((first, last))) => (first.parse().ok()?, last.parse().ok()?),
        (None, None) => (text.parse().ok()?, text.parse().ok()?),
    };
    (200 <= first && first <= last && last < 600).then_some(first..=last)
}

// === impl Status ===

impl Status {
    /// gRPC has its status in the trailers, or in the headers of a response without messages.
    pub(crate) fn of(http: StatusCode, headers: &HeaderMap, trailers: Option<&HeaderMap>) -> Self {
        let grpc = grpc::is_grpc(headers).then(|| grpc::error_in(trailers.unwrap_or(headers))).flatten();
        Self { http, grpc }
    }

    pub(crate) fn is_error(self) -> bool {
        self.http.as_u16() >= 400 || self.grpc.is_some()
    }

    /// The code of the call's error, if the status is among those that fail. It always counts against the instance.
    pub(crate) fn fault(self) -> Code {
        match (self.grpc, self.http.as_u16()) {
            (Some(code @ (Code::Unknown | Code::Unavailable | Code::DataLoss)), _) => code,
            (None, 429 | 502..=504) => Code::Unavailable,
            _ => Code::Internal,
        }
    }

    pub(crate) fn text(self) -> String {
        self.grpc.map_or_else(|| format!("HTTP {}", self.http), |code| format!("gRPC {code}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_statuses_ranges_classes_and_grpc_names() {
        let statuses: Statuses = "429, 502-504,3XX,resource_exhausted".parse().unwrap();
        let has = |http, grpc| statuses.contains(Status { http: StatusCode::from_u16(http).unwrap(), grpc });
        assert_eq!([429, 503, 399, 500, 200].map(|it| has(it, None)), [true, true, true, false, false]);
        assert!(has(200, Some(Code::ResourceExhausted)) && !has(200, Some(Code::Internal)));
        assert!("none".parse::<Statuses>().unwrap().is_empty());
        for wrong in ["", "500,", "101", "600", "504-502", "OK", "14", "9xx", "none,500"] {
            assert!(wrong.parse::<Statuses>().is_err(), "{wrong}");
        }
    }
}
