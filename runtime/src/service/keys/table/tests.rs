//! Tests that a key is never held by two instances. The simulated mesh has three instances whose directories
//! change at different times.

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::wire::rank::Dial;

const KEYS: [&str; 3] = ["ada", "bob", "eve"];
const SESSION: SessionId = SessionId { incarnation: 1, dial: Dial::Ours(1) };

/// A call at an instance.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Call {
    number: usize,
    /// The index of the instance that received the call.
    at: usize,
    key: &'static str,
}

/// A request from one instance to another to release a key, and its reply once there is one.
struct Request {
    /// The waiting call that needs the key.
    call: Call,
    /// The index of the instance that is asked.
    to: usize,
    view: View,
    /// The reply, once there is one: whether the asked instance holds no keys that belong to other instances.
    is_clear: Option<bool>,
}

/// A directory update that a node has not received yet.
struct Update {
    to: usize,
    listing: Listing,
}

/// An instance in a directory.
#[derive(Clone, Copy)]
struct Listing {
    instance: Instance,
    /// False while its node drains.
    is_ready: bool,
    /// False while its service restarts.
    is_offered: bool,
}

struct Mesh {
    directories: Vec<Vec<Listing>>,
    tables: Vec<KeyTable>,
    running: Vec<Call>,
    waiting: Vec<Call>,
    requests: Vec<Request>,
    updates: Vec<Update>,
    /// The number of calls so far, used to number them.
    calls: usize,
}

impl Mesh {
    fn new() -> Self {
        let listed = |number: u8| Listing {
            instance: Instance { candidate: Candidate::new(node(number.into()), 1), incarnation: 1 },
            is_ready: true,
            is_offered: true,
        };
        let all: Vec<_> = (0..3).map(listed).collect();
        let tables = (0..3).map(|own| KeyTable::new(instances(own, &all))).collect();
        let directories = vec![all.clone(); 3];
        let (running, waiting, requests, updates) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        Self { directories, tables, running, waiting, requests, updates, calls: 0 }
    }

    /// Runs one event. `event_kind` selects the kind of event, `at` the node, and `target` the key, call or
    /// message that it affects.
    fn step(&mut self, event_kind: u8, at: usize, target: usize) {
        match event_kind % 8 {
            0 | 1 => self.call(at, KEYS[target % KEYS.len()]),
            2 if !self.running.is_empty() => {
                let finished = self.running.swap_remove(target % self.running.len());
                self.tables[finished.at].leave(&finished.key.into());
            }
            3 => self.change(at, target),
            4 if !self.updates.is_empty() => {
                // Deliver the oldest pending update that has the same sender and recipient as the selected
                // update, because a node's announcements arrive in order.
                let Update { to, listing } = &self.updates[target % self.updates.len()];
                let (to, node) = (*to, listing.instance.candidate.node);
                let is_next =
                    |updates: &Update| updates.to == to && updates.listing.instance.candidate.node == node;
                let next = self.updates.iter().position(is_next).unwrap();
                let Update { listing, .. } = self.updates.remove(next);
                self.apply_update(to, listing);
            }
            5 if !self.waiting.is_empty() => self.advance_claim(target % self.waiting.len()),
            6 if !self.requests.is_empty() => self.answer(target % self.requests.len()),
            7 if !self.requests.is_empty() => self.receive_reply(target % self.requests.len()),
            _ => {}
        }
        for key in KEYS {
            let mut at: Vec<_> =
                self.running.iter().filter(|call| call.key == key).map(|call| call.at).collect();
            at.dedup();
            assert!(at.iter().all(|one| *one == at[0]), "`{key}` is at several instances: {at:?}");
        }
    }

    fn call(&mut self, at: usize, key: &'static str) {
        self.calls += 1;
        let call = Call { number: self.calls, at, key };
        match self.tables[at].enter(&key.into(), &|_| Some(SESSION)) {
            Entry::Held => self.running.push(call),
            Entry::Pending(_) => self.waiting.push(call),
            Entry::Elsewhere(_) => {}
        }
    }

    /// Changes a node: toggles whether it accepts calls or its service is restarting, or changes its weight.
    fn change(&mut self, at: usize, target: usize) {
        let mut listing = self.directories[at][at];
        let weight = &mut listing.instance.candidate.weight;
        match target % 3 {
            0 => listing.is_ready = !listing.is_ready,
            1 => listing.is_offered = !listing.is_offered,
            _ => *weight = if *weight == 1 { 3 } else { 1 },
        }
        self.apply_update(at, listing);
        self.updates.extend((0..3).filter(|to| *to != at).map(|to| Update { to, listing }));
    }

    fn apply_update(&mut self, at: usize, listing: Listing) {
        let (directory, changed) = (&mut self.directories[at], listing.instance.candidate.node);
        for listed in directory.iter_mut().filter(|one| one.instance.candidate.node == changed) {
            *listed = listing;
        }
        self.tables[at].update(instances(at, directory), &|_| true);
    }

    /// Checks whether a waiting call may start, and sends the requests that it needs.
    fn advance_claim(&mut self, waiting: usize) {
        let call = self.waiting[waiting];
        match self.tables[call.at].claim(&call.key.into(), &|_| Some(SESSION)) {
            Claim::Held => self.running.push(self.waiting.remove(waiting)),
            Claim::Elsewhere(_) => {
                self.waiting.remove(waiting);
                self.tables[call.at].leave(&call.key.into());
            }
            Claim::Pending(others, view) => {
                for other in others {
                    let to = (0..3).find(|number| node(*number) == other.candidate.node).unwrap();
                    if !self.requests.iter().any(|request| request.call == call && request.to == to) {
                        self.requests.push(Request { call, to, view, is_clear: None });
                    }
                }
            }
        }
    }

    /// Lets the instance that received the request decide on it, and stores the reply if the key is released.
    fn answer(&mut self, request: usize) {
        let Request { call, to, view, is_clear } = &mut self.requests[request];
        if is_clear.is_none()
            && let Release::Free { is_clear: answer } =
                self.tables[*to].release(call.key, node(call.at), view.hash)
        {
            *is_clear = Some(answer);
        }
    }

    fn receive_reply(&mut self, request: usize) {
        let Request { call, to, view, is_clear: Some(is_clear) } = self.requests[request] else { return };
        self.requests.remove(request);
        // A call that stopped waiting gets no reply.
        if self.waiting.contains(&call) {
            self.tables[call.at].yielded(&call.key.into(), node(to), is_clear.then_some(SESSION), view);
        }
    }
}

/// The instances according to the directory of the node with the index `own`.
fn instances(own: usize, directory: &[Listing]) -> Instances {
    let offered = || directory.iter().filter(|listed| listed.is_offered);
    let ready = offered().filter(|listed| listed.is_ready).map(|listed| listed.instance.candidate);
    let serves = directory[own].is_offered.then(|| node(own));
    Instances {
        own: node(own),
        owners: Owners::new(ready, serves),
        all: offered().map(|listed| listed.instance).collect(),
    }
}

fn node(number: usize) -> NodeId {
    NodeId::of_public_key(&number.to_le_bytes())
}

#[test]
fn a_change_that_moves_no_key_does_not_scan_the_keys() {
    let (mut mesh, key) = (Mesh::new(), Arc::<str>::from("ada"));
    let owner = mesh.tables[0].owner(&key).unwrap();
    let at = (0..3).find(|number| node(*number) == owner).unwrap();
    mesh.call(at, "ada");
    // Set a wrong flag, which a scan of the keys would correct.
    mesh.tables[at].held.get_mut(&key).unwrap().is_foreign = true;
    let mut other = mesh.directories[at][(at + 1) % 3];
    other.instance.incarnation = 2;
    mesh.apply_update(at, other);
    assert!(mesh.tables[at].held[&key].is_foreign);
    other.instance.candidate.weight = 0;
    mesh.apply_update(at, other);
    assert!(!mesh.tables[at].held[&key].is_foreign);
}

#[test]
fn draining_instances_that_restart_in_turn_do_not_share_a_key() {
    let mut mesh = Mesh::new();
    let announce = |mesh: &mut Mesh, at: usize, is_offered| {
        let listing = Listing { is_ready: false, is_offered, ..mesh.directories[at][at] };
        (0..3).for_each(|to| mesh.apply_update(to, listing));
    };
    (0..3).for_each(|at| announce(&mut mesh, at, false));
    // While the others restart, each of two instances claims a key and finishes its call.
    for at in [0, 1] {
        announce(&mut mesh, at, true);
        mesh.call(at, "ada");
        mesh.advance_claim(0);
        while !mesh.requests.is_empty() {
            mesh.answer(0);
            mesh.receive_reply(0);
        }
        mesh.advance_claim(0);
        let finished = mesh.running.pop().expect("the call has started");
        mesh.tables[at].leave(&finished.key.into());
        announce(&mut mesh, at, false);
    }
    for at in [0, 1] {
        announce(&mut mesh, at, true);
        mesh.call(at, "bob");
    }
    assert!(mesh.running.len() < 2, "the key is on two instances");
}

proptest! {
    #[test]
    fn a_key_is_at_one_instance_at_a_time(steps in vec(any::<[u8; 3]>(), 300)) {
        let mut mesh = Mesh::new();
        for [event_kind, at, target] in steps {
            mesh.step(event_kind, usize::from(at) % 3, target.into());
        }
    }
}
