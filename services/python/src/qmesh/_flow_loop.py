"""The private event loop of one execution of a workflow. It has no timers and no I/O, so its order repeats."""

import asyncio
import itertools
import sys
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextvars import Context
from types import FrameType
from typing import Any, NoReturn

#: Ends a function that polls, as with `asyncio.sleep(0)`, before it stops the whole process.
CALLBACKS_MAX = 200_000
#: How often `close` cancels a task that catches its cancellation.
CANCELLATIONS_MAX = 100

#: The hashes of tasks are polynomials of their ordinals, modulo a prime that every language's numbers hold.
_PATH_BASE = 1_000_003
_PATH_MODULUS = 2**53 - 111

_TIMERS = (
    "a workflow has no timers such as asyncio.sleep, timeout and wait_for; "
    "use flow.sleep, flow.signal(…, within=…), or a step with a timeout"
)
_THREADS = "a workflow has no threads; pass the blocking function to flow.step"
_IO = "a workflow does no I/O itself; move this into a function, and pass that to flow.step"
_UNORDERED = "asyncio.{} would take {} in an order that differs in a replay; {}"


class Blocked(BaseException):
    """The run cannot go on with this code. `except Exception` does not catch it, and catching does not help."""


class FlowFuture(asyncio.Future[Any]):
    """Its hash is the same in each replay, and so is the order of the sets of `asyncio.wait`."""

    def __init__(self, loop: "FlowLoop") -> None:
        self._number = next(loop.numbers)
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self._number


class FlowTask(asyncio.Task[Any]):
    """Has a hash like `FlowFuture`, and can put off a cancellation until its next wait."""

    _fut_waiter: object
    _log_traceback: bool

    def __init__(self, coroutine: Coroutine[Any, Any, Any], loop: "FlowLoop", **options: Any) -> None:
        self._number = next(loop.numbers)
        self._is_deferring = False
        #: The tasks whose cancellation has reached this one, because they await it.
        self._cancelled_waiters: list[FlowTask] = []
        self._children = itertools.count(1)
        creator = asyncio.current_task(loop)
        #: The operation whose outcome it or its creator has got last.
        self.after: tuple[int, ...] = ()
        #: Identifies it by its place in the tree of tasks, which does not depend on the order of outcomes.
        self.path: int = self._number
        if isinstance(creator, FlowTask):
            self.after = creator.after
            self.path = (creator.path * _PATH_BASE + next(creator._children)) % _PATH_MODULUS
        super().__init__(coroutine, loop=loop, **options)
        self._log_destroy_pending = False
        # The tasks of all executions have the same few hashes, which would make asyncio's set of tasks slow.
        asyncio._unregister_task(self)

    def __hash__(self) -> int:
        return self._number

    @property
    def is_unobserved(self) -> bool:
        """Whether it has raised an exception that nothing has retrieved."""
        return self._log_traceback

    def cancel(self, msg: Any = None) -> bool:
        if isinstance(self._fut_waiter, FlowTask):
            self._fut_waiter._cancelled_waiters.append(self)
        return super().cancel(msg)

    def defer_cancellation(self) -> None:
        """Repeats a cancellation that the task has caught: at its next operation, or when it next waits."""
        self._is_deferring = True
        self.get_loop().call_soon(self._cancel_again)

    def take_cancellation(self) -> bool:
        was_deferring = self._is_deferring
        self._is_deferring = False
        # A task group withdraws its own request when its block ends.
        return was_deferring and self.cancelling() > 0

    def _cancel_again(self) -> None:
        if not self.take_cancellation():
            return
        if self.done():
            for waiter in self._cancelled_waiters:
                waiter.defer_cancellation()
        else:
            self.cancel()
            self.uncancel()


class FlowLoop(asyncio.AbstractEventLoop):
    """Each method of an event loop that is not defined here blocks the run."""

    def __init__(self) -> None:
        self.numbers = itertools.count()
        #: The first reason to block the run.
        self.fault: BaseException | None = None
        #: Whether the code has run before, or is being dropped. Its log records are then left out.
        self.is_silent = False
        #: What asyncio reports about futures, which it would otherwise log.
        self.reports: list[dict[str, Any]] = []
        self._tasks: list[FlowTask] = []
        self._ready: deque[asyncio.Handle] = deque()
        self._is_closed = False

    def run_until_idle(self) -> None:
        """Runs until all tasks wait. The thread's own loop may be running, but none of its tasks."""
        outer_loop = asyncio._get_running_loop()
        outer_hooks = sys.get_asyncgen_hooks()
        asyncio._set_running_loop(self)
        sys.set_asyncgen_hooks(None, self._finalize_generator)
        try:
            for _ in range(CALLBACKS_MAX):
                if not self._ready:
                    return
                handle = self._ready.popleft()
                if not handle.cancelled():
                    handle._run()
            self.block(
                Blocked("the function keeps running without an operation; await one instead of polling")
            )
        except SystemExit as error:
            self.block(error)
        finally:
            sys.set_asyncgen_hooks(*outer_hooks)
            asyncio._set_running_loop(outer_loop)

    def is_idle(self) -> bool:
        return not self._ready

    def block(self, error: BaseException) -> None:
        if self.fault is None:
            self.fault = error

    def refuse(self, message: str) -> NoReturn:
        error = Blocked(message)
        self.block(error)
        raise error

    def take_ended_tasks(self) -> list[FlowTask]:
        ended = [task for task in self._tasks if task.done()]
        self._tasks = [task for task in self._tasks if not task.done()]
        return ended

    def close(self) -> None:
        """Cancels all tasks, and runs their `finally` blocks."""
        self._is_closed = True
        self.is_silent = True
        for _ in range(CANCELLATIONS_MAX):
            self.take_ended_tasks()
            if not self._tasks:
                break
            for task in self._tasks:
                task.cancel()
            self.run_until_idle()
            if self._ready:
                break
        self._tasks.clear()
        self._ready.clear()

    def is_closed(self) -> bool:
        return self._is_closed

    def is_running(self) -> bool:
        return asyncio._get_running_loop() is self

    def get_debug(self) -> bool:
        return False

    def get_task_factory(self) -> None:
        return None

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def create_future(self) -> FlowFuture:
        caller = sys._getframe(1)
        if caller.f_code.co_name == "_wait" and _is_asyncio(caller):
            awaited = caller.f_locals.get("fs", ())
            if not all(isinstance(each, FlowTask | FlowFuture) for each in awaited):
                remedy = "await the gather in a function, and pass a task of that"
                self.refuse(_UNORDERED.format("wait", "the future of a gather", remedy))
        return FlowFuture(self)

    def create_task(self, coro: Any, **options: Any) -> FlowTask:
        if _is_within_as_completed(sys._getframe(1)):
            coro.close()
            self.refuse(
                _UNORDERED.format("as_completed", "coroutines", "pass tasks from asyncio.create_task")
            )
        task = FlowTask(coro, self, **options)
        self._tasks.append(task)
        return task

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if "handle" in context:
            self.block(context["exception"])
        elif not self._is_closed:
            self.reports.append(context)

    def _finalize_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        # At any other time, the garbage collector would decide the order of the tasks.
        if self.is_running():
            self.create_task(generator.aclose())


def _is_asyncio(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__") == "asyncio.tasks"


def _is_within_as_completed(frame: FrameType | None) -> bool:
    """`as_completed` starts its coroutines in the order of their addresses."""
    while frame is not None and _is_asyncio(frame):
        if frame.f_code.co_qualname.startswith(("as_completed", "_AsCompletedIterator")):
            return True
        frame = frame.f_back
    return False


def _refusal(method: str) -> Callable[..., NoReturn]:
    if method in ("time", "call_later", "call_at"):
        message = _TIMERS
    elif method in ("run_in_executor", "call_soon_threadsafe"):
        message = _THREADS
    else:
        message = _IO

    def refuse(loop: FlowLoop, /, *args: Any, **kwargs: Any) -> NoReturn:
        loop.refuse(message)

    return refuse


for _method in vars(asyncio.AbstractEventLoop).keys() - vars(FlowLoop).keys():
    if not _method.startswith("_"):
        setattr(FlowLoop, _method, _refusal(_method))
