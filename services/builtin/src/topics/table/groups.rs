//! Finds another member of a queue group for a message whose member has left.

use crate::topics::{
    Message,
    frames::Frame,
    table::{Location, Offer, Table},
};

/// Maximum times that a message is redirected because its group member left. It is then dropped and counted.
const HOPS_MAX: u8 = 16;

impl Table {
    /// Gives a message to one group member, preferring a local member with capacity. Never waits. Returns
    /// whether some member either gets the message or has it counted as missed.
    pub(in crate::topics) fn redirect(
        &mut self,
        group: &str,
        message: &Message,
        origin: u64,
        hops: u8,
    ) -> bool {
        let (parts, mut members) = (message.parts(), Vec::new());
        let offer = Offer { parts, retained_at: None, origin };
        self.tree.find(parts.topic, &mut |key, ()| {
            members.extend((self.targets[key].request.group.as_deref() == Some(group)).then_some(key));
        });
        members.sort_by_cached_key(|key| {
            let member = &self.targets[*key];
            let (is_full, is_remote) = match &member.location {
                Location::Local { subscriber, .. } => {
                    (subscriber.update_queue(|queue| queue.is_full()), false)
                }
                Location::Remote(_) => (false, true),
            };
            (is_full, !member.has_capacity(&self.followers), is_remote, member.picked_at)
        });
        self.pick_clock += 1;
        for key in &members {
            let member = &mut self.targets[*key];
            let is_accepted = member.wants(offer)
                && match &member.location {
                    // Skip a member whose queue is full: a redirected message must not close the member's
                    // subscription or evict its queued messages.
                    Location::Local { subscriber, credit } => {
                        !subscriber.update_queue(|queue| queue.is_full())
                            && subscriber.push(message, credit.as_ref())
                    }
                    Location::Remote(at) => {
                        let follower = &mut self.followers[*at];
                        let can_accept = hops < HOPS_MAX && !follower.is_full();
                        if can_accept {
                            let publisher = message.first_publisher();
                            follower.put(Frame::Passed { id: member.id, hops: hops + 1, publisher, parts });
                        }
                        can_accept
                    }
                };
            if is_accepted {
                member.offered += 1;
                member.record_accepted(parts, self.pick_clock);
                return true;
            }
        }
        for key in members {
            match &self.targets[key].location {
                Location::Local { subscriber, .. } if !subscriber.wants(origin) => continue,
                Location::Local { subscriber, .. } => subscriber.update_queue(|queue| queue.record_missed(1)),
                Location::Remote(at) => self.followers[*at].owe_counts(),
            }
            self.targets[key].offered += 1;
            return true;
        }
        false
    }
}
