"""The registry of administrative commands, shared by the control socket and the HTTP API.

A command is an async function. Its signature is its schema: the registry checks a request's
arguments against the annotations, fills in the defaults, and calls it with keyword arguments.

    commands.add(On.LEADER, self.peek)

    async def peek(self, vhost: str, name: str, count: int = 1) -> Rows: ...

Parameter names, types and defaults are therefore part of the control protocol (tests/promises).
A forwarded command omits the arguments that have their default, so a node of the previous release
rejects a new parameter only if it is used. Running a command is an event in the event log, unless
audit.py declares otherwise.
"""

import inspect
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from enum import Enum
from functools import cached_property
from itertools import islice
from typing import Annotated, Any, Final, NamedTuple, cast, final, get_args, get_origin

import msgspec

from amqbroker.commands import audit
from amqbroker.commands.audit import Subject
from amqbroker.core.events.audit import Actor, Event
from amqbroker.errors import ChangeAbandonedError, DiskError
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.listings.listing import Batch, ListingSpec, batch_size
from amqbroker.server.loop.time_slices import TimeSlices

# Error codes, in addition to those of management/errors.py.
UNKNOWN_COMMAND: Final = "unknown-command"
BAD_DATA: Final = "bad-data"
FAILED: Final = "failed"
CANCELLED: Final = "cancelled"
STOPPED: Final = "stopped"

# The errors besides ManagementError that a handler may raise.
_EXPECTED_ERRORS: Final = (DiskError, ChangeAbandonedError, RecursionError)

type Result = dict[str, object]
# Arguments that were checked against a command's signature, with the defaults filled in.
type Arguments = dict[str, Any]


@final
class Rows:
    """The result of a command that returns a table. Rows are produced lazily.

    A caller reads either `rows` or `batches` (management/listings/listing.py), which a command
    passes if it can produce them without rows.
    """

    def __init__(
        self,
        columns: list[str],
        rows: Iterator[list[object]],
        batches: Iterator[Batch] | None = None,
    ) -> None:
        self.columns = columns
        self.rows = rows
        self.batches = _transposed(rows, len(columns)) if batches is None else batches


def _transposed(rows: Iterator[list[object]], column_count: int) -> Iterator[Batch]:
    while chunk := list(islice(rows, batch_size(column_count))):
        yield list(zip(*chunk, strict=True))


type Handler = Callable[..., Awaitable[Result | Rows]]


class On(Enum):
    """Where in a cluster a command is executed, regardless of which node received it."""

    # Run on the controller node. Used for commands that change definitions.
    CONTROLLER = "controller"
    # Run on the leader of the queue that the `vhost` and `name` arguments identify.
    LEADER = "leader"
    # Run on every node. The rows of the responses are concatenated, and integers are summed.
    ALL_NODES = "all_nodes"
    # Run on the node named in the request, or by default on the node that received the request.
    NAMED_NODE = "named_node"
    # Never forwarded. Used for commands such as `shutdown`, after which a remote node could not
    # respond.
    LOCAL_NODE = "local_node"


# An annotation for a parameter that names a node. In a cluster, the name is replaced by that node's
# id before the command runs. An empty name stands for the node that received the command.
RESOLVE_NODE: Final = object()
# An annotation for a parameter that limits the count in the result of an `On.ALL_NODES` command.
# Unless it is 0, the nodes run the command in turn, each with the part of the limit that is left.
SHARED_LIMIT: Final = object()


class Hint(NamedTuple):
    """An annotation for a parameter that only saves work: the caller also accepts the result
    without it. It is not sent to nodes that are older than the release `since`.
    """

    since: int


# The types that an argument may have, and their names in error messages.
TYPE_NAMES: Final[dict[object, str]] = {
    str: "a string",
    bool: "true or false",
    int: "a whole number",
    Sequence[str]: "a list of strings",
    Mapping[str, object]: "an object",
    object: "a value",
}
# The usual classes of the types whose items or keys are strings.
CONTAINERS: Final[dict[object, type]] = {Sequence[str]: list, Mapping[str, object]: dict}


@final
class ArgumentSpec:
    """The schema of one argument, derived from a parameter of the command's handler."""

    def __init__(self, parameter: inspect.Parameter) -> None:
        annotation, default = parameter.annotation, parameter.default
        marks: list[object] = []
        if get_origin(annotation) is Annotated:
            annotation, *marks = get_args(annotation)
        if default is None and annotation is not object:
            annotation = get_args(annotation)[0]  # Unwrap `X | None`.
        self.name = parameter.name
        self.type = annotation
        self._container = CONTAINERS.get(annotation)
        self.type_name = TYPE_NAMES[annotation]
        self.is_required = default is parameter.empty
        # Convert a tuple to a list: defaults are type-checked again on the executing node.
        self.default: object = list(default) if isinstance(default, tuple) else default
        self.is_node_name = RESOLVE_NODE in marks
        self.is_shared_limit = SHARED_LIMIT in marks
        self.hint_since = max((each.since for each in marks if isinstance(each, Hint)), default=0)

    def accepts(self, value: object) -> bool:
        """Return whether the value has the right type. Null is valid only if it is the default."""
        if type(value) is self.type or (value is None and self.default is None):
            return True
        # msgspec would analyse these generic types in every call.
        if type(value) is self._container and {*map(type, cast("Any", value))} <= {str}:
            return True
        try:
            msgspec.convert(value, self.type)
        except msgspec.ValidationError:
            return False
        return True


@final
class Command:
    """A registered command. See `Commands.add` for the attributes."""

    def __init__(
        self,
        name: str,
        on: On,
        handler: Handler,
        since: int,
        listing: ListingSpec[Any] | None,
        subject: Subject,
    ) -> None:
        self.name = name
        self.on = on
        self.handler = handler
        self.since = since
        self.listing = listing
        self.subject = subject

    @cached_property
    def parameters(self) -> dict[str, ArgumentSpec]:
        """The argument schemas by name. They are derived on first use, to keep start-up fast."""
        signature = inspect.signature(self.handler)
        return {name: ArgumentSpec(each) for name, each in signature.parameters.items()}

    def check(self, given: Mapping[str, object]) -> Arguments:
        """Validate a request's arguments and add the defaults. Raises ManagementError."""
        for name in given:
            if name not in self.parameters:
                raise ManagementError(BAD_ARGUMENT, f"{self.name} takes no argument '{name}'")
        arguments: Arguments = {}
        for name, spec in self.parameters.items():
            if name not in given and not spec.is_required:
                arguments[name] = spec.default
            elif name in given and spec.accepts(given[name]):
                arguments[name] = given[name]
            else:
                text = f"{self.name} takes {spec.type_name} as '{name}'"
                raise ManagementError(BAD_ARGUMENT, text)
        return arguments

    def without_defaults(self, arguments: Arguments) -> Arguments:
        specs = self.parameters
        return {name: value for name, value in arguments.items() if value != specs[name].default}


# A function that executes a command on other nodes, given the arguments and the requested node. It
# returns None if the command must run locally. It may modify the arguments in place.
type Forwarder = Callable[[Command, Arguments, str], Awaitable[Result | Rows | None]]


@final
class Commands:
    """The registry of a broker's commands.

    If `refusal` is given, it is raised for an unregistered command instead of the usual error.
    """

    def __init__(self, refusal: ManagementError | None = None) -> None:
        self._unknown_command_error = refusal
        self._commands: dict[str, Command] = {}
        # Forwards commands to other nodes of the cluster. None on a single broker.
        self.forwarder: Forwarder | None = None
        # Adds an event to the event log.
        self.recorder: Callable[[Event], None] | None = None
        # Returns the numbers of messages that a user's command is about to destroy.
        self.forecaster: Callable[[str, Arguments], Awaitable[Result]] | None = None
        # Called with the name of each command that starts on this node.
        self.on_start: Callable[[str], None] | None = None

    def add(
        self,
        on: On,
        handler: Handler,
        *,
        since: int = 0,
        name: str = "",
        listing: ListingSpec[Any] | None = None,
        subject: Subject | None = None,
    ) -> None:
        """Register a command, by default under the name of its handler.

        `since` is the minor release that introduced the command. The command is refused while any
        node runs an older release. `listing` defines the columns that the `columns` argument can
        select. `subject` decides who may see the command's event: by default the queue's users for
        On.LEADER, or else administrators.
        """
        name = name or handler.__name__
        assert name not in self._commands, name
        subject = subject or (Subject.QUEUE if on is On.LEADER else Subject.BROKER)
        self._commands[name] = Command(name, on, handler, since, listing, subject)

    def __getitem__(self, name: str) -> Command:
        return self._commands[name]

    def names(self) -> list[str]:
        """Return the names of all commands, sorted."""
        return sorted(self._commands)

    async def run(self, name: str, given: Mapping[str, object], node: str = "") -> Result | Rows:
        """Execute a command, forwarding it to other nodes if necessary. Raises ManagementError.

        `node` selects the node for a command that is declared with On.NAMED_NODE.
        """
        command, actor = self._find(name), audit.ACTOR.get()
        arguments = command.check(given)
        if actor is None or name in audit.COMPOSITE:
            return await self._run_anywhere(command, arguments, node)
        # The commands that this one runs are not events of their own.
        token = audit.ACTOR.set(None)
        outcome: Result = {"error": CANCELLED}
        try:
            losses = await self.forecaster(name, arguments) if self.forecaster else {}
            response = await self._run_anywhere(command, arguments, node)
            if not isinstance(response, Rows):
                response = response | losses
            outcome = {} if isinstance(response, Rows) else response
            return response
        except Exception as error:
            # The event log records every kind of failure. The caller handles it.
            outcome = {"error": error.code if isinstance(error, ManagementError) else FAILED}
            raise
        finally:
            audit.ACTOR.reset(token)
            self._record(command, actor, arguments, outcome, node)

    def _record(
        self, command: Command, actor: Actor, arguments: Arguments, outcome: Result, node: str
    ) -> None:
        is_event = audit.is_recorded(command.name, arguments)
        if self.recorder is None or not is_event or outcome.get("error") in audit.UNRECORDED_ERRORS:
            return
        given = command.without_defaults(arguments)
        if node and command.on is On.NAMED_NODE:
            given["node"] = node
        self.recorder(audit.command_event(command.name, actor, given, outcome, command.subject))

    async def _run_anywhere(
        self, command: Command, arguments: Arguments, node: str
    ) -> Result | Rows:
        if self.forwarder is not None:
            # The event must have the arguments as they were given.
            arguments = dict(arguments)
            response = await self.forwarder(command, arguments, node)
            if response is not None:
                return response
        return await self._execute(command, arguments)

    async def run_locally(self, name: str, given: Mapping[str, object]) -> Result | Rows:
        """Execute a command on this node. Raises ManagementError."""
        command = self._find(name)
        return await self._execute(command, command.check(given))

    def _find(self, name: str) -> Command:
        command = self._commands.get(name)
        if command is None and self._unknown_command_error is not None:
            raise self._unknown_command_error
        if command is None:
            known = ", ".join(self.names())
            raise ManagementError(
                UNKNOWN_COMMAND, f"unknown command '{name}': the commands are {known}"
            )
        return command

    async def _execute(self, command: Command, arguments: Arguments) -> Result | Rows:
        if self.on_start is not None:
            self.on_start(command.name)
        try:
            return await command.handler(**arguments)
        except _EXPECTED_ERRORS as error:
            raise _as_management_error(error) from None


def next_rows(listing: Rows) -> list[list[object]]:
    """Return the rows that can be produced in one time slice, or [] at the end of the listing.

    Raises ManagementError.
    """
    try:
        return list(TimeSlices(listing.rows).take())
    except _EXPECTED_ERRORS as error:
        raise _as_management_error(error) from None


def _as_management_error(error: Exception) -> ManagementError:
    if isinstance(error, RecursionError):
        return ManagementError(BAD_ARGUMENT, "the arguments are nested too deeply")
    return ManagementError(FAILED, str(error))
