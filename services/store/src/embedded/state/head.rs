//! The head of a state file: its format, identity and service, and which checkpoint is known to be on disk.

use std::io;

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    embedded::{
        file::Disk,
        inspection::Inspection,
        numbers::{u32_at, u64_at},
    },
    format::new_state_id,
};

/// The format version that this build writes. Later versions of qmesh must still be able to read it.
pub(super) const FORMAT: u32 = 1;
/// The first bytes of the head. The format, the id, the hash of the service's name and a checksum follow.
pub(in crate::embedded) const MAGIC: &[u8; 16] = b"qmesh entities\n\0";
/// Where the checkpoint and a second checksum follow. Earlier versions leave these bytes as they are.
const CHECKPOINT_AT: usize = 44;
const HEAD_BYTES: u64 = 60;

#[derive(Clone, Copy)]
pub(super) struct Head {
    pub(super) id: u64,
    /// The hash of the service's name. `None` if a salvage could not tell, until a service opens the file.
    pub(super) service: Option<u64>,
    /// Recovery must not fall back to an earlier checkpoint.
    pub(super) checkpoint: u64,
}

impl Head {
    pub(super) fn new(service: Option<u64>) -> Self {
        Self { id: new_state_id(), service, checkpoint: 0 }
    }

    /// Inspects a file, and returns its head unless that is damaged. Fails for a later format.
    pub(super) fn inspect(disk: &Disk) -> io::Result<(Option<Self>, Inspection)> {
        let bytes = disk.bytes(0..HEAD_BYTES)?;
        let [id, service, checkpoint] = [20, 28, CHECKPOINT_AT].map(|at| u64_at(&bytes, at).unwrap_or(0));
        let head = Self { id, service: (service != 0).then_some(service), checkpoint };
        let expected = head.to_bytes();
        // A head with the checksum of this format is damaged, whichever format it names.
        if let Some(format) = u32_at(&bytes, 16).filter(|format| *format > FORMAT)
            && bytes.starts_with(MAGIC)
            && bytes[20..CHECKPOINT_AT] != expected[20..CHECKPOINT_AT]
        {
            return Err(io::Error::other(format!(
                "it has format {format}, which needs a later version of qmesh"
            )));
        }
        let head = (bytes == expected).then_some(head);
        let mut inspection = Inspection::of_state(disk, id, head.map_or(0, |head| head.checkpoint))?;
        if head.is_none() {
            inspection.problems.insert(0, "the head is damaged, or this is not a state file".to_owned());
        }
        Ok((head, inspection))
    }

    /// Binds the file to a service.
    pub(super) fn for_service(self, name: &str) -> io::Result<Self> {
        let service = Some(xxh3_64(name.as_bytes()));
        if self.service.is_some() && self.service != service {
            return Err(io::Error::other("it belongs to another service; give each its own file"));
        }
        Ok(Self { service, ..self })
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = [&MAGIC[..], &FORMAT.to_le_bytes()].concat();
        bytes.extend([self.id, self.service.unwrap_or(0)].map(u64::to_le_bytes).as_flattened());
        bytes.extend(xxh3_64(&bytes).to_le_bytes());
        bytes.extend(self.checkpoint.to_le_bytes());
        bytes.extend(if self.checkpoint == 0 { 0 } else { xxh3_64(&bytes) }.to_le_bytes());
        bytes
    }
}
