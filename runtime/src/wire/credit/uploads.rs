//! Counts the bytes of metered uploads that their handlers on the peer have not read yet.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use qmesh_transport::ChannelId;

use crate::call::{
    Failure,
    meter::{Charge, Meter, StreamDirection},
};

/// The metered uploads that this node sends on one session.
#[derive(Debug, Default)]
pub(in crate::wire) struct Uploads(Mutex<BTreeMap<ChannelId, Upload>>);

#[derive(Debug)]
struct Upload {
    sent: u64,
    read: u64,
    charge: Charge,
}

impl Uploads {
    pub(in crate::wire) fn insert(&self, channel: ChannelId, meter: Arc<dyn Meter>) {
        let charge = Charge::empty(meter, StreamDirection::Upload);
        self.0.lock().insert(channel, Upload { sent: 0, read: 0, charge });
    }

    /// Counts bytes as sent. They are charged only if the peer sends reports, which release them again.
    ///
    /// # Errors
    /// The meter has rejected the bytes.
    pub(in crate::wire) fn add_sent(
        &self,
        channel: ChannelId,
        bytes: usize,
        has_reports: bool,
    ) -> Result<(), Failure> {
        let mut uploads = self.0.lock();
        let Some(upload) = uploads.get_mut(&channel) else { return Ok(()) };
        upload.sent += bytes as u64;
        let unread = upload.unread();
        if has_reports { upload.charge.resize(unread) } else { Ok(()) }
    }

    /// Applies a report from the peer, which may be stale or wrong.
    pub(super) fn read(&self, channel: ChannelId, bytes: u64) {
        if let Some(upload) = self.0.lock().get_mut(&channel) {
            upload.read = bytes.clamp(upload.read, upload.sent);
            let unread = upload.unread();
            upload.charge.shrink_to(unread);
        }
    }

    pub(in crate::wire) fn remove(&self, channel: ChannelId) {
        self.0.lock().remove(&channel);
    }
}

impl Upload {
    fn unread(&self) -> usize {
        usize::try_from(self.sent - self.read).unwrap_or(usize::MAX)
    }
}
