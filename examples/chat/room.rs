//! The room: a service with a bidirectional stream for each member.

use std::{collections::BTreeMap, sync::Arc};

use qmesh::{prelude::*, stream};
use tokio::sync::Mutex;

/// A chat room.
#[qmesh::service(name = "chat.Room")]
pub(crate) trait Room {
    /// Joins the room. Lines sent on `said` go to all other members, and the returned stream carries their
    /// lines. Finish `said` to leave.
    async fn join(&mut self, cx: &Context, name: String, said: Receiver<String>) -> Receiver<Heard>;
}

/// An item in the stream that a member receives.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Heard {
    /// A line from another member.
    Said {
        /// The name of the author.
        who: String,
        /// The text.
        text: String,
    },
    /// The number of lines that were dropped because this member was not reading.
    Missed(u64),
}

/// The members by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Members(Arc<Mutex<BTreeMap<String, Member>>>);

/// A member, and the number of lines it has missed since the last successful delivery.
#[derive(Debug)]
struct Member {
    /// The stream to this member.
    to: Sender<Heard>,
    missed: u64,
}

impl Member {
    /// Sends a line to this member, or counts it as missed. Never waits, so a member that does not read
    /// cannot block the room.
    fn deliver(&mut self, heard: Heard) {
        if self.missed > 0 && self.to.try_send(Heard::Missed(self.missed)).is_ok() {
            self.missed = 0;
        }
        if self.missed > 0 || self.to.try_send(heard).is_err() {
            self.missed += 1;
        }
    }
}

impl Room for Members {
    async fn join(&mut self, cx: &Context, name: String, mut said: Receiver<String>) -> Receiver<Heard> {
        // Buffer up to 16 lines for this member. The channel to its node buffers a few more.
        let (to, heard) = stream(16);
        let members = Arc::clone(&self.0);
        members.lock().await.insert(name.clone(), Member { to, missed: 0 });
        let draining = cx.draining();
        cx.spawn(async move {
            let broadcast = async {
                while let Ok(Some(text)) = said.recv().await {
                    let line = Heard::Said { who: name.clone(), text };
                    let mut members = members.lock().await;
                    members
                        .iter_mut()
                        .filter(|(member, _)| **member != name)
                        .for_each(|(_, member)| member.deliver(line.clone()));
                }
            };
            // The member leaves when it finishes its stream, when its connection breaks, or when the room's
            // node shuts down. Without the last case, a shutdown would wait for every member to leave.
            tokio::select! {
                () = broadcast => {}
                () = draining => {}
            }
            if let Some(member) = members.lock().await.remove(&name) {
                member.to.finish();
            }
        });
        heard
    }
}
