//! Gives back what operations hold once they have no use for it: tickets, and the signals of abandoned branches.

use std::collections::BTreeSet;

use super::Inner;
use crate::{
    head::History,
    inbox::Source,
    journal::{Abandoned, Entry, Kind, Outcome},
    tickets::Ticket,
};

impl Inner {
    /// Puts back the signals that abandoned branches have taken, if their code asks for that. Otherwise reports the
    /// signals of a race's loser as untaken, unless it went on to wait for the next one, as a loop does.
    pub(crate) fn release_signals(&mut self, abandoned: Abandoned) {
        let History { journal, inbox, .. } = &mut self.history;
        let mut awaited_later = BTreeSet::new();
        for number in (abandoned.fork..journal.len()).rev() {
            let entry = &journal[number];
            if entry.kind != Kind::Signal || !journal.is_in(abandoned, number) {
                continue;
            }
            let is_last = awaited_later.insert((entry.branch, entry.name.clone()));
            if entry.is_released || !matches!(entry.outcome, Some(Outcome::Value(_))) {
                continue;
            }
            if entry.puts_back {
                inbox.put_back(entry);
                self.waits.wake_for(&Source::Signal(entry.name.clone()));
            } else if is_last && abandoned.winner.is_some() {
                self.untaken_signals.push(entry.name.clone());
            } else {
                continue;
            }
            journal.update(number, |entry| entry.is_released = true);
        }
    }

    /// Returns the tickets of an operation to their limiters, whether they are granted or not.
    pub(crate) fn return_tickets(&mut self, number: usize) {
        self.return_tickets_if(number, |_| true);
    }

    pub(crate) fn return_tickets_if(&mut self, number: usize, selects: impl Fn(&Ticket) -> bool) {
        let history = &mut self.history;
        if !history.journal[number].tickets.iter().any(&selects) {
            return;
        }
        let remove = |entry: &mut Entry| Vec::from_iter(entry.tickets.extract_if(.., |it| selects(it)));
        for ticket in history.journal.update(number, remove) {
            history.inbox.discard(&Source::Grant(ticket.id.clone()));
            self.exchanges.entry(ticket.limiter).or_default().returned.push(ticket.id);
        }
    }

    /// A run that cannot continue must not hold up others.
    pub(crate) fn return_all_tickets(&mut self) {
        (0..self.history.journal.len()).for_each(|number| self.return_tickets(number));
    }

    /// Requests the awaited tickets again, since their limiters may have lost them.
    pub(crate) fn repeat_requests(&mut self) {
        let tickets = self.open.keys().flat_map(|number| &self.history.journal[*number].tickets);
        tickets.filter(|it| it.granted_ms.is_none()).for_each(|ticket| ticket.request(&mut self.exchanges));
    }

    /// Whether an operation has this ticket, and if so, whether it still waits for the grant.
    pub(crate) fn awaits_grant(&self, ticket: &str) -> Option<bool> {
        let journal = &self.history.journal;
        let number = ticket.split('-').next()?.parse().ok().filter(|number| *number < journal.len())?;
        let held = journal[number].tickets.iter().find(|it| it.id == ticket)?;
        Some(held.granted_ms.is_none() && !self.history.inbox.has(&Source::Grant(ticket.to_owned())))
    }
}
