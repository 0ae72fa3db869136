//! An actor's work between calls, as the guide `actors.md` describes it.

mod blocking;
mod deferred;
mod entities;
mod factories;
mod fixture;
mod hooks;
mod loops;
mod messages;
mod pipes;
mod pools;
mod readers;
mod tasks;
mod timers;
mod traces;
