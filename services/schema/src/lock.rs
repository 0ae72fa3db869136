//! The file `contracts.lock`: descriptions of contracts, and the numbers that Protobuf gives them.

pub(crate) mod numbers;

use std::{collections::BTreeMap, fmt};

use data_encoding::BASE64;
use qmesh::description::{Description, MethodDescription, ProtobufOrigin};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use self::numbers::Numbers;
use crate::{Contract, ContractError};

/// Maximum size of a lock file that a program reads.
pub const LOCK_FILE_BYTES_MAX: usize = 256 << 20;
/// The version of the format.
const VERSION: u64 = 1;

/// The contents of `contracts.lock`. `Display` writes the file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Lock {
    descriptions: BTreeMap<String, Description>,
    /// Keyed by service. A contract's numbers are kept after its description is removed.
    numbers: BTreeMap<String, Numbers>,
}

/// An error from parsing a lock file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// The input is not JSON, or does not match the format.
    #[error("this is not a lock file of contracts: {0}; restore the file from version control")]
    Malformed(String),
    /// The input contains merge conflict markers.
    #[error("line {line} has a merge conflict marker: keep the numbers of both sides, then export again")]
    Conflict {
        /// The line of the first marker, from 1.
        line: usize,
    },
    /// Another version of qmesh wrote the file.
    #[error("the file has version {0}, and this qmesh reads version {VERSION}: use the qmesh that wrote it")]
    Version(u64),
    /// A number is used twice, or Protobuf does not allow it.
    #[error(
        "the number {number} of {owner:?} in {service:?} cannot be used: it must be from 1 to 536870911 \
         and outside 19000 to 19999, and numbers and names must be unique within a type"
    )]
    Number {
        /// The contract.
        service: String,
        /// The type or method that has the number.
        owner: String,
        /// The number.
        number: u32,
    },
}

/// The file format. Unknown keys are rejected, because rewriting the file would lose them.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    version: u64,
    numbers: BTreeMap<String, Numbers>,
    contracts: BTreeMap<String, StoredContract>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredContract {
    docs: String,
    methods: Vec<MethodDescription>,
    definitions: Map<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    protobuf: Option<StoredOrigin>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredOrigin {
    service: String,
    /// The encoded descriptors, in base64.
    files: String,
}

// === impl Lock ===

impl Lock {
    /// Reads the text of a file. Its lines may end in CRLF.
    ///
    /// # Errors
    /// The input is not a lock file of a known version, or its numbers conflict.
    pub fn parse(text: &str) -> Result<Self, LockError> {
        #[derive(Deserialize)]
        #[serde(expecting = "an object with a version")]
        struct Head {
            version: u64,
        }
        if let Some(index) = text.lines().position(|line| line.starts_with("<<<<<<<")) {
            return Err(LockError::Conflict { line: index + 1 });
        }
        let malformed = |error: serde_json::Error| LockError::Malformed(error.to_string());
        let Head { version } = serde_json::from_str(text).map_err(malformed)?;
        if version != VERSION {
            return Err(LockError::Version(version));
        }
        let File { numbers, contracts, .. } = serde_json::from_str(text).map_err(malformed)?;
        for (service, numbers) in &numbers {
            numbers.validate(service)?;
        }
        let descriptions =
            contracts.into_iter().map(|(service, stored)| Ok((service.clone(), stored.load(service)?)));
        Ok(Self { descriptions: descriptions.collect::<Result<_, LockError>>()?, numbers })
    }

    /// Adds descriptions, replacing any with the same name. Other contracts are kept. Existing numbers never
    /// change, and the numbers of removed fields and variants become reserved.
    ///
    /// # Errors
    /// A description is invalid. The lock is left unchanged.
    pub fn update(&mut self, descriptions: &[Description]) -> Result<(), ContractError> {
        let mut updated = self.clone();
        for description in descriptions {
            let numbers = Contract::new(description.clone(), &updated)?.numbers;
            if numbers != Numbers::default() {
                updated.numbers.insert(description.service.clone(), numbers);
            }
            updated.descriptions.insert(description.service.clone(), description.clone());
        }
        *self = updated;
        Ok(())
    }

    /// Removes the contracts for which `keep` returns `false`. Their numbers are kept.
    pub fn retain(&mut self, mut keep: impl FnMut(&str) -> bool) {
        self.descriptions.retain(|service, _| keep(service));
    }

    /// The descriptions, sorted by name.
    pub fn descriptions(&self) -> impl Iterator<Item = &Description> {
        self.descriptions.values()
    }

    /// The description of a service.
    pub fn description(&self, service: &str) -> Option<&Description> {
        self.descriptions.get(service)
    }

    pub(crate) fn numbers(&self, service: &str) -> Numbers {
        self.numbers.get(service).cloned().unwrap_or_default()
    }
}

impl fmt::Display for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let contracts =
            self.descriptions().map(|description| (description.service.clone(), description.into()));
        let file = File { version: VERSION, numbers: self.numbers.clone(), contracts: contracts.collect() };
        writeln!(f, "{}", serde_json::to_string_pretty(&file).expect("all keys of the file are strings"))
    }
}

// === impl StoredContract ===

impl StoredContract {
    fn load(self, service: String) -> Result<Description, LockError> {
        let protobuf = self.protobuf.map(|origin| match BASE64.decode(origin.files.as_bytes()) {
            Ok(files) => Ok(ProtobufOrigin { service: origin.service, files }),
            Err(error) => {
                Err(LockError::Malformed(format!("the files of {service:?} are not base64: {error}")))
            }
        });
        let protobuf = protobuf.transpose()?;
        Ok(Description {
            service,
            docs: self.docs,
            methods: self.methods,
            definitions: self.definitions,
            protobuf,
        })
    }
}

impl From<&Description> for StoredContract {
    fn from(description: &Description) -> Self {
        let Description { docs, methods, definitions, protobuf, .. } = description.clone();
        let protobuf = protobuf
            .map(|origin| StoredOrigin { service: origin.service, files: BASE64.encode(&origin.files) });
        Self { docs, methods, definitions, protobuf }
    }
}
