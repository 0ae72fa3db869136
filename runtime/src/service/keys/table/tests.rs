//! Tests that a key is never on two instances, using three instances whose directories change at different
//! times.

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::wire::rank::Dial;

const KEYS: [&str; 3] = ["ada", "bob", "eve"];
const SESSION: SessionId = SessionId { incarnation: 1, dial: Dial::Ours(1) };

/// A call at an instance.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Call {
    number: usize,
    at: usize,
    key: &'static str,
}

/// A request from one instance to another, and its reply once there is one.
struct Question {
    by: Call,
    to: usize,
    view: View,
    is_clear: Option<bool>,
}

/// A change that a node has not received yet.
struct News {
    to: usize,
    about: Listed,
}

/// An instance in a directory.
#[derive(Clone, Copy)]
struct Listed {
    instance: Instance,
    /// False while its node drains.
    is_ready: bool,
    /// False while its service restarts.
    is_offered: bool,
}

struct Mesh {
    directories: Vec<Vec<Listed>>,
    tables: Vec<KeyTable>,
    running: Vec<Call>,
    waiting: Vec<Call>,
    questions: Vec<Question>,
    news: Vec<News>,
    calls: usize,
}

impl Mesh {
    fn new() -> Self {
        let listed = |number: u8| Listed {
            instance: Instance {
                candidate: Candidate { node: node(number.into()), weight: 1 },
                incarnation: 1,
            },
            is_ready: true,
            is_offered: true,
        };
        let all: Vec<_> = (0..3).map(listed).collect();
        let tables = (0..3).map(|own| KeyTable::new(instances(own, &all))).collect();
        let directories = vec![all.clone(); 3];
        let (running, waiting, questions, news) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        Self { directories, tables, running, waiting, questions, news, calls: 0 }
    }

    /// Runs one event. `what` selects the kind of event, and `which` selects its target.
    fn step(&mut self, what: u8, at: usize, which: usize) {
        match what % 8 {
            0 | 1 => self.call(at, KEYS[which % KEYS.len()]),
            2 if !self.running.is_empty() => {
                let ended = self.running.swap_remove(which % self.running.len());
                self.tables[ended.at].leave(&ended.key.into());
            }
            3 => self.change(at, which),
            4 if !self.news.is_empty() => {
                // A node's announcements arrive in order.
                let News { to, about } = &self.news[which % self.news.len()];
                let (to, node) = (*to, about.instance.candidate.node);
                let is_next = |news: &News| news.to == to && news.about.instance.candidate.node == node;
                let next = self.news.iter().position(is_next).unwrap();
                let News { about, .. } = self.news.remove(next);
                self.learn(to, about);
            }
            5 if !self.waiting.is_empty() => self.go_on(which % self.waiting.len()),
            6 if !self.questions.is_empty() => self.answer(which % self.questions.len()),
            7 if !self.questions.is_empty() => self.hear(which % self.questions.len()),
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
            Entry::Waits(_) => self.waiting.push(call),
            Entry::Elsewhere(_) => {}
        }
    }

    /// Changes a node: toggles whether it accepts calls or its service is restarting, or changes its weight.
    fn change(&mut self, at: usize, which: usize) {
        let mut about = self.directories[at][at];
        let weight = &mut about.instance.candidate.weight;
        match which % 3 {
            0 => about.is_ready = !about.is_ready,
            1 => about.is_offered = !about.is_offered,
            _ => *weight = if *weight == 1 { 3 } else { 1 },
        }
        self.learn(at, about);
        self.news.extend((0..3).filter(|to| *to != at).map(|to| News { to, about }));
    }

    fn learn(&mut self, at: usize, about: Listed) {
        let (directory, changed) = (&mut self.directories[at], about.instance.candidate.node);
        for listed in directory.iter_mut().filter(|one| one.instance.candidate.node == changed) {
            *listed = about;
        }
        self.tables[at].see(instances(at, directory), &|_| true);
    }

    /// Checks whether a waiting call may start, and sends the requests that it needs.
    fn go_on(&mut self, waiting: usize) {
        let call = self.waiting[waiting];
        match self.tables[call.at].claim(&call.key.into(), &|_| Some(SESSION)) {
            Claim::Held => self.running.push(self.waiting.remove(waiting)),
            Claim::Elsewhere(_) => {
                self.waiting.remove(waiting);
                self.tables[call.at].leave(&call.key.into());
            }
            Claim::Waits(others, view) => {
                for other in others {
                    let to = (0..3).find(|number| node(*number) == other.candidate.node).unwrap();
                    if !self.questions.iter().any(|question| question.by == call && question.to == to) {
                        self.questions.push(Question { by: call, to, view, is_clear: None });
                    }
                }
            }
        }
    }

    fn answer(&mut self, question: usize) {
        let Question { by, to, view, is_clear } = &mut self.questions[question];
        if is_clear.is_none()
            && let Release::Free { is_clear: answer } =
                self.tables[*to].release(by.key, node(by.at), view.hash)
        {
            *is_clear = Some(answer);
        }
    }

    fn hear(&mut self, question: usize) {
        let Question { by, to, view, is_clear: Some(is_clear) } = self.questions[question] else { return };
        self.questions.remove(question);
        // A call that stopped waiting gets no reply.
        if self.waiting.contains(&by) {
            self.tables[by.at].yielded(&by.key.into(), node(to), is_clear.then_some(SESSION), view);
        }
    }
}

/// The instances according to this node's directory.
fn instances(own: usize, directory: &[Listed]) -> Instances {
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
    // A scan of the keys would correct this.
    mesh.tables[at].held.get_mut(&key).unwrap().is_stray = true;
    let mut other = mesh.directories[at][(at + 1) % 3];
    other.instance.incarnation = 2;
    mesh.learn(at, other);
    assert!(mesh.tables[at].held[&key].is_stray);
    other.instance.candidate.weight = 0;
    mesh.learn(at, other);
    assert!(!mesh.tables[at].held[&key].is_stray);
}

proptest! {
    #[test]
    fn a_key_is_at_one_instance_at_a_time(steps in vec(any::<[u8; 3]>(), 300)) {
        let mut mesh = Mesh::new();
        for [what, at, which] in steps {
            mesh.step(what, usize::from(at) % 3, which.into());
        }
    }
}
