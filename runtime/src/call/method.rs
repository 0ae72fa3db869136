//! Method descriptions, shared by callers and services.

use std::fmt;

/// One method of a contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method {
    /// Its name.
    pub name: &'static str,
    /// Its parameters, without `self` and the context.
    pub parameters: &'static [Parameter],
    /// Its return type as written, each path reduced to its last segment.
    pub output: &'static str,
    /// Whether the runtime may retry a call whose outcome is unknown.
    pub idempotent: bool,
    /// Whether it is a one-way method, which has no response.
    pub one_way: bool,
    /// Whether the caller sends a stream.
    pub upload: bool,
    /// Whether it returns a stream.
    pub download: bool,
    /// Whether it takes `&mut self`, so that no other call runs at the same time.
    pub exclusive: bool,
}

/// One parameter of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parameter {
    /// Its name. Caller and service must agree on it. It is also the key in JSON.
    pub name: &'static str,
    /// Its type, as written, each path reduced to its last segment.
    pub ty: &'static str,
}

/// The `output` of a job. No type is spelled with a space.
const JOB_OUTPUT: &str = "no reply";

// === impl Method ===

impl Method {
    /// Describes a private job like a one-way method.
    pub(crate) const fn of_job(name: &'static str, exclusive: bool) -> Self {
        let (idempotent, upload, download) = (false, false, false);
        Self {
            name,
            parameters: &[],
            output: JOB_OUTPUT,
            idempotent,
            one_way: true,
            upload,
            download,
            exclusive,
        }
    }

    pub(crate) fn is_job(&self) -> bool {
        self.output == JOB_OUTPUT
    }
}

impl fmt::Display for Method {
    /// The signature that caller and service must agree on.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}(", self.name)?;
        for (at, parameter) in self.parameters.iter().enumerate() {
            let comma = if at == 0 { "" } else { ", " };
            write!(f, "{comma}{}: {}", parameter.name, parameter.ty)?;
        }
        write!(f, ")")?;
        if self.one_way { f.write_str(" one-way") } else { write!(f, " -> {}", self.output) }
    }
}
