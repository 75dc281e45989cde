"""Python SDK of Orchestra.

:class:`Client` starts sessions, reads them and sends them signals and decisions. :class:`Worker` runs the `task` steps
of workflows. Both are for asyncio, and survive the loss of nodes. :class:`BlockingClient` needs no asyncio.
"""

from . import errors, http_types, types
from .blocking import BlockingClient, BlockingHandle
from .client import Client
from .connection import Error
from .conversation import Conversation, WaitingApproval
from .durations import Duration
from .failure import TaskFailed
from .files import File
from .handle import SessionHandle
from .options import Part, Retry, Usage
from .pump import Suspended
from .replays import Repeat, replay
from .sessions import Budget, Event, Session, SessionFailed
from .starts import Start
from .stream import StreamItem, StreamText
from .task import Resources, Task, current_task
from .types import MemorySettings, NewRecord, Record, ScheduleSettings
from .updates import OpenQuestion, Update
from .waits import Decision
from .worker import Worker

__all__ = [
    "BlockingClient",
    "BlockingHandle",
    "Budget",
    "Client",
    "Conversation",
    "Decision",
    "Duration",
    "Error",
    "Event",
    "File",
    "MemorySettings",
    "NewRecord",
    "OpenQuestion",
    "Part",
    "Record",
    "Repeat",
    "Resources",
    "Retry",
    "ScheduleSettings",
    "Session",
    "SessionFailed",
    "SessionHandle",
    "Start",
    "StreamItem",
    "StreamText",
    "Suspended",
    "Task",
    "TaskFailed",
    "Update",
    "Usage",
    "WaitingApproval",
    "Worker",
    "current_task",
    "errors",
    "http_types",
    "replay",
    "types",
]
