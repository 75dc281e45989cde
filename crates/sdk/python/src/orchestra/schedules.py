"""Schedules start sessions at certain times."""

from __future__ import annotations

from collections.abc import AsyncGenerator

from .caller import Caller
from .messages import from_message
from .types import Schedule, ScheduleSettings


class Schedules:
    """`client.schedules`."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller

    async def set(self, name: str, settings: ScheduleSettings) -> Schedule:
        """Creates or replaces a schedule. An identical one changes nothing, and a paused one remains paused."""
        return from_message(Schedule, await self._caller._ask("SetSchedule", name=name, settings=settings))

    async def get(self, name: str) -> Schedule:
        return from_message(Schedule, await self._caller._ask("GetSchedule", name=name))

    async def list(self) -> AsyncGenerator[Schedule, None]:
        """All schedules, by name."""
        async for page in self._caller._pages("ListSchedules"):
            for schedule in page.schedules:
                yield from_message(Schedule, schedule)

    async def pause(self, name: str) -> Schedule:
        return from_message(Schedule, await self._caller._ask("PauseSchedule", name=name))

    async def resume(self, name: str) -> Schedule:
        """Goes on with the next slot from now on."""
        return from_message(Schedule, await self._caller._ask("ResumeSchedule", name=name))

    async def delete(self, name: str) -> None:
        """Deletes a schedule, if it exists. The sessions that it has started remain."""
        await self._caller._ask("DeleteSchedule", name=name)
