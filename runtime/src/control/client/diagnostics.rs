//! Questions that show what happened in a mesh, and what is wrong with it.

use std::{collections::BTreeMap, time::Duration};

use qmesh_transport::RevocationList;
use serde::{Deserialize, Serialize};

use crate::{
    call::Failure,
    control::{
        client::{ANSWER_MAX, ControlClient, ControlError},
        diagnosis::{self, Source},
        query::{Answer, Query},
    },
    events::Happened,
    report::{About, Diagnosis},
    time::duration::millis,
};

/// Events of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EventsAnswer {
    /// The oldest first.
    pub events: Vec<Happened>,
    /// How many events there were between the last one that was read and these. A node keeps the
    /// newest 1024 events.
    pub missed: u64,
}

impl ControlClient {
    /// Finds what is wrong with the mesh, as [`Node::diagnose`](crate::Node::diagnose) does.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn diagnose(&mut self) -> Result<Diagnosis, ControlError> {
        diagnosis::diagnose(self).await
    }

    /// Makes all nodes forget the dead node of this name. Returns for each node whether it remembered one,
    /// or why it gave no answer.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`], also from a node of a version that forgets dead nodes by itself.
    pub async fn forget(
        &mut self,
        name: &str,
    ) -> Result<BTreeMap<String, Result<bool, Failure>>, ControlError> {
        let forgotten = |answer| match answer {
            Answer::Forgotten(was_known) => Ok(was_known),
            other => Err(Box::new(other)),
        };
        self.everywhere(Query::Forget { node: name.to_owned() }, ANSWER_MAX, forgotten).await
    }

    /// What the node says of itself, for finding out what is wrong with a mesh.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn about(&mut self) -> Result<About, ControlError> {
        let answer = self.ask(&Query::About, ANSWER_MAX).await?;
        self.told(answer, about)?.map_err(|failure| self.failed(&failure))
    }

    /// What all nodes of the mesh say of themselves by name, or why a node gave no answer.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn abouts(&mut self) -> Result<BTreeMap<String, Result<About, Failure>>, ControlError> {
        self.everywhere(Query::About, ANSWER_MAX, about).await
    }

    /// The events that the node saw after the event with that number, the oldest first, at most
    /// `max`. 0 returns all events that the node keeps. If there is none yet, the answer waits for
    /// up to `reply_timeout`, at most 30 s.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn events(
        &mut self,
        after: u64,
        max: u32,
        patience: Duration,
    ) -> Result<EventsAnswer, ControlError> {
        let after_of = BTreeMap::new();
        let query = Query::Events { after, after_of, max, wait_ms: millis(patience) };
        let answer = self.ask(&query, patience.saturating_add(ANSWER_MAX)).await?;
        self.told(answer, events)?.map_err(|failure| self.failed(&failure))
    }

    /// The events that each node of the mesh saw, by node name, or why a node gave no answer. Of
    /// each node at most `max` events after the number in `after`, or all that it keeps. This
    /// question does not wait for new events.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`].
    pub async fn events_everywhere(
        &mut self,
        after: &BTreeMap<String, u64>,
        max: u32,
    ) -> Result<BTreeMap<String, Result<EventsAnswer, Failure>>, ControlError> {
        let query = Query::Events { after: 0, after_of: after.clone(), max, wait_ms: 0 };
        self.everywhere(query, ANSWER_MAX, events).await
    }

    /// The lists of revoked certificates that the node has, as text. Nothing proves them yet:
    /// [`Authority::read_revocations`](crate::Authority::read_revocations) does.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`], also from a node of a version that knows no such lists.
    pub async fn revocations(&mut self) -> Result<Vec<String>, ControlError> {
        let answer = self.ask(&Query::Revocations, ANSWER_MAX).await?;
        self.told(answer, revocations)?.map_err(|failure| self.failed(&failure))
    }

    /// Gives the node a new list of revoked certificates. The node verifies it and tells the mesh.
    ///
    /// # Errors
    /// [`ControlError::NoAnswer`], also from a node of a version that knows no such lists.
    pub async fn revoke(&mut self, list: &RevocationList) -> Result<(), ControlError> {
        let answer = self.ask(&Query::Revoke { list: list.text().to_owned() }, ANSWER_MAX).await?;
        self.told(answer, revocations)?.map(drop).map_err(|failure| self.failed(&failure))
    }

    fn failed(&self, failure: &Failure) -> ControlError {
        ControlError::NoAnswer(self.node().to_owned(), failure.to_string())
    }
}

fn about(answer: Answer) -> Result<About, Box<Answer>> {
    match answer {
        Answer::About(about) => Ok(*about),
        other => Err(Box::new(other)),
    }
}

fn revocations(answer: Answer) -> Result<Vec<String>, Box<Answer>> {
    match answer {
        Answer::Revocations(lists) => Ok(lists),
        other => Err(Box::new(other)),
    }
}

fn events(answer: Answer) -> Result<EventsAnswer, Box<Answer>> {
    match answer {
        Answer::Events { events, missed } => Ok(EventsAnswer { events, missed }),
        other => Err(Box::new(other)),
    }
}

// === impl ControlClient ===

impl Source for ControlClient {
    type Error = ControlError;

    async fn ask_node(&mut self, query: Query) -> Result<Answer, ControlError> {
        self.ask(&query, ANSWER_MAX).await
    }

    async fn ask_all(&mut self, query: Query) -> Result<BTreeMap<String, Answer>, ControlError> {
        Ok(match self.ask_node(Query::Everywhere { query: Box::new(query) }).await? {
            Answer::Everywhere(answers) => answers,
            own => BTreeMap::from([(self.node().to_owned(), own)]),
        })
    }
}
