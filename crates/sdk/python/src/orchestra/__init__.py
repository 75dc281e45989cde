"""Python SDK of Orchestra.

:class:`Client` starts sessions, reads them and sends them signals and decisions. :class:`Worker` runs the `task` steps
of workflows. Both are for asyncio, and survive the loss of nodes.
"""

from .client import Client
from .connection import Error
from .failure import TaskFailed
from .files import File
from .options import Part, Retry, Usage
from .pump import Suspended
from .sessions import Budget, Event, Session
from .stream import StreamItem, StreamText
from .task import Resources, Task, current_task
from .worker import Worker

__all__ = [
    "Budget",
    "Client",
    "Error",
    "Event",
    "File",
    "Part",
    "Resources",
    "Retry",
    "Session",
    "StreamItem",
    "StreamText",
    "Suspended",
    "Task",
    "TaskFailed",
    "Usage",
    "Worker",
    "current_task",
]
