//! Placeholders for the types that contracts mention but only a node creates, for builds without the `node`
//! feature.

use std::{convert::Infallible, marker::PhantomData};

/// The context of the call that a handler is serving: its caller, deadline and cancellation state.
///
/// Its methods require the `node` feature.
#[derive(Debug)]
pub struct Context(Infallible);

/// The return type of a method that may answer after its handler has returned.
///
/// Its functions require the `node` feature.
#[derive(Debug)]
pub struct Later<T>(PhantomData<fn() -> T>);

/// The sending end of a stream.
///
/// Its methods require the `node` feature.
#[derive(Debug)]
pub struct Sender<T>(PhantomData<fn(T)>);

/// The receiving end of a stream.
///
/// Its methods require the `node` feature.
#[derive(Debug)]
pub struct Receiver<T>(PhantomData<fn() -> T>);
