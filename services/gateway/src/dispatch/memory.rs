//! The gateway's use of its node's memory budget.
//!
//! `bodies_bytes_max` and `sessions_bytes_max` are parts of that budget: a reservation in either counts against
//! its limit and against the node's.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use qmesh::{
    Caller, Code, Failure, NodeRef, Outcome,
    limit::Limit,
    raw::{RawAnswer, RawBody, RawRequest},
};
use qmesh_ingress::budget::{Account, Budget, Exhausted, ReplyMeter, Reservation, Shortage};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::dispatch::{
    limits::Limits,
    status::{OVERLOADED, Status},
};

/// Memory reserved for each call, apart from its arguments and its answer.
const CALL_OVERHEAD_BYTES: usize = 4 << 10;
/// Memory reserved for each HTTP connection: its task and its buffers.
pub(crate) const CONNECTION_BYTES: usize = 32 << 10;
/// Memory beside the budget, which about 90 connections can share for health checks and refusals.
const SPARE_BYTES: usize = 4 << 20;
/// The number of answer sizes that the gateway remembers. Callers and methods are hashed to them.
const ANSWER_SIZES: u16 = 4096;

/// The node's budget, and the gateway's parts of it.
pub(crate) struct Memory {
    pub(crate) budget: Budget,
    /// For requests and upload items that are arriving, and for the arguments of calls in flight.
    pub(crate) bodies: Budget,
    /// For the buffers of browser, qtalk and GopherPipe sessions.
    pub(crate) sessions: Budget,
    /// For health checks and refusals while the budget is exhausted.
    pub(crate) spare: Account,
    bodies_bytes_max: usize,
    /// By how many bytes a caller's latest answer from a method was larger than its arguments.
    answer_growth: Box<[AtomicUsize]>,
}

/// The memory of a call that awaits its answer.
pub(crate) struct CallMemory<'a> {
    arguments: Reservation,
    argument_bytes: usize,
    /// For a local service's copy of the arguments, and then for the answer.
    pub(crate) answer: Arc<ReplyMeter>,
    answer_growth: &'a AtomicUsize,
}

// === impl Memory ===

impl Memory {
    pub(crate) fn new(node: &NodeRef, limits: &Limits) -> Self {
        let budget = Budget::of(node);
        Self {
            bodies: budget.part(limits.bodies_bytes_max).reported_as(node.limiter(Limit::GatewayBodiesMib)),
            sessions: budget
                .fair_part(limits.sessions_bytes_max)
                .reported_as(node.limiter(Limit::GatewaySessionsMib)),
            spare: Budget::new(SPARE_BYTES).account(()),
            budget,
            bodies_bytes_max: limits.bodies_bytes_max,
            answer_growth: (0..ANSWER_SIZES).map(|_| AtomicUsize::new(0)).collect(),
        }
    }

    /// Returns a caller's account in the node's budget.
    pub(crate) fn account(&self, caller: &Caller) -> Account {
        self.budget.caller(caller)
    }

    /// Returns the account for WebSockets, which open before their caller is known.
    pub(crate) fn websockets(&self) -> Account {
        self.budget.account("<websockets>").lasting()
    }

    /// Reserves memory for a call's arguments, and for an answer like the caller's previous one. A call whose
    /// answer is unlikely to fit is thus rejected before it runs. Each such rejection halves the estimate,
    /// since only a call that runs can correct it.
    ///
    /// # Errors
    /// The call does not fit.
    pub(crate) fn reserve_call(
        &self,
        caller: &Caller,
        service: &str,
        request: &RawRequest,
    ) -> Result<CallMemory<'_>, Status> {
        let argument_bytes = request.arguments.len();
        if argument_bytes > self.bodies_bytes_max {
            let text = format!(
                "the arguments have more than {} bytes after their conversion",
                self.bodies_bytes_max
            );
            return Err(Status::refusal(Code::ResourceExhausted, text));
        }
        let names = [caller.name(), service, &*request.method];
        let hash = names.iter().fold(0, |hash, name| xxh3_64_with_seed(name.as_bytes(), hash));
        let slot = usize::try_from(hash % u64::from(ANSWER_SIZES)).expect("the remainder is small");
        let answer_growth = &self.answer_growth[slot];
        let arguments = self.bodies.caller(caller).reserve(argument_bytes)?;
        let (call_bytes, growth) = (CALL_OVERHEAD_BYTES + argument_bytes, answer_growth.load(Relaxed));
        let mut answer = self.account(caller).reserve(call_bytes)?;
        if answer.resize(call_bytes + growth).is_err() {
            answer_growth.store(growth / 2, Relaxed);
            // A retry may succeed, even if this estimate can never fit.
            return Err(Exhausted::Budget.into());
        }
        Ok(CallMemory { arguments, argument_bytes, answer: Arc::new(ReplyMeter::new(answer)), answer_growth })
    }

    /// Reserves session memory for a response until it is written.
    ///
    /// # Errors
    /// The response does not fit.
    pub(crate) fn reserve_response(&self, caller: &Caller, bytes: usize) -> Result<Reservation, Failure> {
        self.sessions.caller(caller).reserve(bytes).map_err(|why| Shortage { bytes, why }.undeliverable())
    }
}

// === impl CallMemory ===

impl CallMemory<'_> {
    /// Converts the call's answer, which replaces its arguments. See [`ReplyMeter::convert`].
    pub(crate) fn convert<T>(
        &mut self,
        input_bytes: usize,
        attempt: impl FnMut(usize) -> Option<T>,
    ) -> Result<T, Failure> {
        self.arguments.release();
        self.answer.convert(input_bytes, attempt).map_err(Shortage::undeliverable)
    }

    /// Passes on a call's converted result, if it fits. The protocol must then charge it until it is written.
    pub(crate) fn admit(self, result: Result<RawAnswer, Status>) -> Result<RawAnswer, Status> {
        let admitted = match &result {
            Ok(RawAnswer { body: RawBody::Value(value), .. }) | Err(Status { error: Some(value), .. }) => {
                self.answer.grow_to(value.len()).map(|()| value.len())
            }
            Ok(_) => return result,
            Err(_) => match self.answer.shortage() {
                Some(shortage) => Err(shortage),
                None => return result,
            },
        };
        let bytes = match admitted {
            // An answer that can never fit must not block the method's later calls.
            Err(Shortage { why: Exhausted::TooLarge { .. }, .. }) => 0,
            Ok(bytes) | Err(Shortage { bytes, .. }) => bytes,
        };
        self.answer_growth.store(bytes.saturating_sub(self.argument_bytes), Relaxed);
        admitted.map_err(Shortage::undeliverable)?;
        result
    }
}

impl Drop for CallMemory<'_> {
    fn drop(&mut self) {
        self.answer.release();
    }
}

// === impl Status ===

/// Rejects a call that has not started.
impl From<Exhausted> for Status {
    fn from(why: Exhausted) -> Self {
        let refusal = || Self::refusal(Code::ResourceExhausted, why.to_string());
        match why {
            Exhausted::Part => Self::overloaded("the gateway holds too many large requests"),
            Exhausted::Share => Self::overloaded("the gateway holds too many large frames of this caller"),
            Exhausted::TooLarge { .. } => refusal(),
            _ => Self { outcome: Some(Outcome::NotExecuted), reason: OVERLOADED, ..refusal() },
        }
    }
}
