"""Services, durable entities, mailboxes, topics and maps on a qmesh node that the program starts itself."""

from ._asgi import ASGIMiddleware
from ._blocking import blocking_client, iterate, wait
from ._client import CallOptions, UntypedClient, client
from ._context import Context, context, draining
from ._decorators import contract, entity, idempotent, one_way, reads, reminder, service
from ._effects import after_commit, after_commit_until_ok, cancel_reminder, delete_entity, remind
from ._errors import CallError, Code, DefinitionError, Error, Failure, Outcome, ServiceError, StartError, StreamError
from ._hints import BigInt, Int32, UInt32, UInt64, named
from ._maps import Change, Entry, Map
from ._messages import Message, Publication, Receipt, mailbox, publish, send, topic
from ._serving import Node, run, serve
from ._settings import configure

__all__ = [
    "ASGIMiddleware",
    "BigInt",
    "CallError",
    "CallOptions",
    "Change",
    "Code",
    "Context",
    "DefinitionError",
    "Entry",
    "Error",
    "Failure",
    "Int32",
    "Map",
    "Message",
    "Node",
    "Outcome",
    "Publication",
    "Receipt",
    "ServiceError",
    "StartError",
    "StreamError",
    "UInt32",
    "UInt64",
    "UntypedClient",
    "after_commit",
    "after_commit_until_ok",
    "blocking_client",
    "cancel_reminder",
    "client",
    "configure",
    "context",
    "contract",
    "delete_entity",
    "draining",
    "entity",
    "idempotent",
    "iterate",
    "mailbox",
    "named",
    "one_way",
    "publish",
    "reads",
    "remind",
    "reminder",
    "run",
    "send",
    "serve",
    "service",
    "topic",
    "wait",
]
