//! Names that released programs import from the crate root. They stay there, hidden from the documentation.
//!
//! This list is closed: a new name goes into its topic module only.

#[cfg(feature = "console")]
pub use crate::diagnostics::{Console, ConsoleError, OpenConsole};
#[cfg(feature = "telemetry")]
pub use crate::diagnostics::{Export, ExportError, Metrics, Unreadable};
#[cfg(feature = "mdns")]
pub use crate::directory::Mdns;
#[cfg(feature = "websocket")]
pub use crate::net::{HttpProxy, ParseProxyError, WebCertificate, WebConfig};
pub use crate::{
    calls::{
        Candidate, DynamicCall, DynamicError, EndReason, Ended, FromNode, Monitor, Monitored, ServiceError,
        StreamAnswer, TrySendError,
    },
    codecs::{AddedCodec, CodecError, CustomCodec},
    diagnostics::{
        About, ActorInfo, ActorRow, ActorState, Certainty, ControlClient, ControlError, Counts, Deadlock,
        Diagnosis, Ejection, Events, EventsAnswer, FailingCalls, Finding, Flow, Happened, Latency, MeshEvent,
        MethodInfo, NodeInfo, OneWayCounts, RefusedInfo, Sampling, ServiceInfo, ServiceLoad, SessionLoad,
        Severity, SpanInfo, StreamTimes, Tap, TapRequest, Tapped, TraceFilter, TraceInfo, TraceRow, Traffic,
        UnreachableInfo, UnsavedEntities, Waiting, Waterfall, WaterfallRow, deadlocks, rates,
    },
    directory::{
        Change, Directory, NodeRecord, NodeState, SeedError, SeedSource, ServiceRecord, Snapshot, Watch,
    },
    identity::{
        Authority, CertificateRefused, Credentials, DataDirError, IdentityError, Invitation, InvitationError,
        IssueOptions, Issuer, JoinError, NodeId, PeerIdentity, PrivateKey, RevocationError, RevocationList,
        RevokedOwner, Role,
    },
    layer::{CallLayer, Next, Request, Response},
    net::{
        CongestionControl, DialError, MemoryNetwork, Protocol, ProtocolError, QuicConfig, Visitor,
        VisitorStream, Visitors,
    },
    server::{
        AnswerMetadataError, CallbackError, ChangeSignal, Decision, Job, JobResult, Readiness, RuleError,
        Verdict, WarmUp,
    },
};
