//! Durable entities: their features, and their histories under faults.

mod evolution;
mod histories;
mod processes;
mod reminders;
mod simulation;
mod stored;
mod transfers;
mod turns;
