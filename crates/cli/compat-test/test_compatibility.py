"""Compares this release with the previous one, and shows that each kind of break would be noticed. See run.sh."""

import copy
import json
import os
import re
import shutil
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path

from announced import BREAKS
from answers import answer_breaks, error_breaks, error_codes, metric_breaks, rare_metric_breaks
from commands import command_breaks, variable_breaks
from openapi import openapi_breaks
from protos import proto_breaks
from release import Output, Release
from settings import setting_breaks
from tour import Tour

PREVIOUS = Release(Path(os.environ["PREVIOUS_BINARY"]), Path(os.environ["PREVIOUS_SOURCE"]))
CURRENT = Release(Path(os.environ["BINARY"]), Path(__file__).resolve().parents[3])


@cache
def _taken(client, server):
    # A future keeps an exception too, so a tour that fails is not taken again for each test.
    with ThreadPoolExecutor() as pool:
        sdk = PREVIOUS.source / "crates/sdk/python/src"
        return pool.submit(Tour, client.program, server.program, error_codes(PREVIOUS), sdk)


def tour(client, server):
    return _taken(client, server).result()


class NothingIsGone(unittest.TestCase):
    def holds(self, breaks):
        announced = tuple(finding for announced in BREAKS for finding in announced.findings)
        if found := [finding for finding in dict.fromkeys(breaks) if not finding.endswith(announced)]:
            self.fail("\n  ".join(["programs written against the previous release would break:", *found]))

    def test_commands_and_flags(self):
        self.holds(command_breaks(PREVIOUS, CURRENT))

    def test_environment_variables(self):
        self.holds(variable_breaks(PREVIOUS, CURRENT))

    def test_settings(self):
        self.holds(setting_breaks(PREVIOUS, CURRENT))

    def test_protos(self):
        self.holds(proto_breaks(PREVIOUS.source / "proto", CURRENT.source / "proto"))

    def test_openapi(self):
        self.holds(openapi_breaks(tour(PREVIOUS, PREVIOUS).openapi, tour(CURRENT, CURRENT).openapi))

    def test_error_codes(self):
        self.holds(error_breaks(tour(PREVIOUS, PREVIOUS).error_pages, tour(CURRENT, CURRENT).error_pages))

    def test_real_answers(self):
        self.holds(answer_breaks(tour(PREVIOUS, PREVIOUS).answers, tour(CURRENT, CURRENT).answers))

    def test_metrics(self):
        current = tour(CURRENT, CURRENT).metrics
        self.holds(metric_breaks(tour(PREVIOUS, PREVIOUS).metrics, current))
        self.holds(rare_metric_breaks(PREVIOUS, CURRENT, current))

    def test_the_previous_command_line_works_with_this_node(self):
        self.holds(answer_breaks(tour(PREVIOUS, PREVIOUS).answers, tour(PREVIOUS, CURRENT).answers))


class BreaksAreAnnounced(unittest.TestCase):
    def test_the_changelog_has_each_upgrade_step(self):
        newest = (CURRENT.source / "docs/CHANGELOG.md").read_text().split("\n## ")[1]
        missing = [announced.step for announced in BREAKS if announced.step not in " ".join(newest.split())]
        self.assertEqual(missing, [], "announced.py quotes these, but the newest release in the changelog lacks them")


class Altered(Release):
    """The previous release, with text replaced in what its program gets, in what that prints, and in its source."""

    def __init__(self, gets=("", ""), prints=("", ""), lacks=None):
        super().__init__(PREVIOUS.program, PREVIOUS.source)
        self.gets, self.prints, self.lacks = gets, prints, lacks

    def run(self, *arguments, config=None, variable=None):
        def alter(text):
            return re.sub(*self.gets, text)

        config, variable = config and alter(config), variable and tuple(map(alter, variable))
        status, text = super().run(*map(alter, arguments), config=config, variable=variable)
        return Output(status, re.sub(*self.prints, text))

    def find(self, *arguments):
        return super().find(*arguments) - {self.lacks}


def edited(document, path, value=None):
    """A copy with another value at a path, or without one."""
    document = parent = copy.deepcopy(document)
    for key in path[:-1]:
        parent = parent[key]
    if value is None:
        del parent[path[-1]]
    else:
        parent[path[-1]] = value
    return document


class BreaksAreNoticed(unittest.TestCase):
    def names(self, breaks, expected):
        with self.subTest(expected):
            breaks = list(breaks)
            self.assertTrue(any(expected in found for found in breaks), breaks)

    def test_commands_and_flags(self):
        def without(flag):
            # The program does not list the flag, and says of it what it says of one that it does not know.
            return Altered(
                (f"^{flag}$", "--zzz"),
                (rf"(?m)(?<=')--zzz|^ +{flag}\b.*\n", lambda found: flag * (found[0] == "--zzz")),
            )

        for current, expected in [
            (Altered(gets=("^fork$", "zzz")), "command `orchestra sessions fork` is gone"),
            (without("--lock-hold"), "flag `orchestra start --lock-hold` is gone"),
            (without("--approve"), "flag `orchestra start --approve` is gone"),
            (Altered(prints=("--scrub", "--scrub <HOW>")), "flag `orchestra cluster verify --scrub` needs a value"),
            (Altered(prints=(", lowest]", "]")), "value lowest of flag `orchestra start --priority` is gone"),
            (Altered(prints=(r"(?m)^ +- csv\b.*\n", "")), "value csv of flag `orchestra export --format` is gone"),
            (Altered(prints=(r"  \[PAYLOAD\]", "")), "argument 3 of `orchestra sessions signal` is gone"),
            (Altered(prints=(r"\[PAYLOAD\]", "<PAYLOAD>")), "`orchestra sessions signal` requires argument 3 now"),
            (Altered(prints=("doctor ", "doctor --config <FILE> ")), "`orchestra doctor` requires --config now"),
            (
                Altered(prints=("env: ORCHESTRA_URL", "env: URL")),
                "variable ORCHESTRA_URL of flag `orchestra log --url`",
            ),
        ]:
            self.names(command_breaks(PREVIOUS, current), expected)

    def test_a_flag_may_be_hidden(self):
        self.assertEqual(list(command_breaks(PREVIOUS, Altered(prints=(r"(?m)^ +--lock-hold .*\n", "")))), [])

    def test_environment_variables(self):
        for name in ("ORCHESTRA_LOCK_TOKEN", "OLLAMA_HOST", "OPENAI_API_KEY", "TRACEPARENT"):
            self.names(variable_breaks(PREVIOUS, Altered(lacks=name)), f"variable {name} is gone")
        for name in ("ORCHESTRA_GRPC", "ORCHESTRA_FOUND", "ORCHESTRA_LOG_FORMAT"):
            self.names(variable_breaks(PREVIOUS, Altered(gets=(name, "OTHER"))), f"variable {name} no longer sets")

    def test_settings(self):
        for gets, expected in [
            (("sweep_seconds", "other"), "setting node.sweep_seconds is gone"),
            (("idle_timeout_ms", "other"), "setting providers.NAME.idle_timeout_ms is gone"),
            (("admin", "other"), "setting tokens[].admin is gone"),
            (("number", "other"), "router setting regions.NAME.number is gone"),
            (("gemini", "other"), 'setting providers.NAME.wire = "gemini" is refused: unknown variant'),
            # As if the setting had the type of another one.
            (("by_tenant", "listen"), "setting metrics.by_tenant = true is refused: invalid type"),
        ]:
            self.names(setting_breaks(PREVIOUS, Altered(gets)), expected)

    def altered_protos(self, file, pattern, replacement):
        with tempfile.TemporaryDirectory() as directory:
            shutil.copytree(PREVIOUS.source / "proto", directory, dirs_exist_ok=True)
            path = Path(directory, "orchestra/v1", file)
            path.write_text(re.sub(pattern, replacement, path.read_text()))
            return list(proto_breaks(PREVIOUS.source / "proto", Path(directory)))

    def test_protos(self):
        field = "field orchestra.v1.StartSessionRequest.lock_key"
        for pattern, replacement, expected in [
            (r"string lock_key = \d+;", "", f"{field} is gone"),
            (r"string lock_key = \d+;", "string lock_key = 999;", "and is string = 999"),
            (r"string lock_key", "bytes lock_key", f"{field} was string"),
            (r"string lock_key", "repeated string lock_key", "and is repeated string"),
            (r"\bStartSessionRequest\b", "Other", "message orchestra.v1.StartSessionRequest is gone"),
            (r"\bStartSessionRequest\b", "Other", "StartSessionRequest by way of orchestra/v1/sessions.proto is gone"),
            (r"rpc GetSession\(", "rpc Other(", "method orchestra.v1.SessionService.GetSession is gone"),
            (r"rpc GetSession\(", "rpc GetSession(stream ", "and is (stream orchestra.v1."),
        ]:
            self.names(self.altered_protos("sessions.proto", pattern, replacement), expected)

    def test_a_message_may_move_if_its_file_still_exports_it(self):
        for how, expected in [("import public", []), ("import", ["Moved by way of a.proto is gone"])]:
            with tempfile.TemporaryDirectory() as before, tempfile.TemporaryDirectory() as after:
                Path(before, "a.proto").write_text('syntax = "proto3"; message Moved {} message A { Moved m = 1; }')
                Path(after, "a.proto").write_text(f'syntax = "proto3"; {how} "b.proto"; message A {{ Moved m = 1; }}')
                Path(after, "b.proto").write_text('syntax = "proto3"; message Moved {}')
                self.assertEqual(list(proto_breaks(Path(before), Path(after))), expected)

    def test_openapi(self):
        document = tour(PREVIOUS, PREVIOUS).openapi
        sessions, started = ("paths", "/v1/sessions"), ("components", "schemas", "Started")
        start = (*sessions, "post", "requestBody", "content", "application/json", "schema")
        for path, value, expected in [
            ((*sessions, "get"), None, "route GET /v1/sessions is gone"),
            ((*sessions, "get", "parameters", 0), None, "query parameter limit of GET /v1/sessions is gone"),
            (
                (*sessions, "get", "parameters", 0, "schema"),
                {"type": "string"},
                "limit of GET /v1/sessions was integer",
            ),
            ((*sessions, "get", "parameters", 0, "required"), True, "limit of GET /v1/sessions is required now"),
            ((*sessions, "post", "responses", "201"), None, "POST /v1/sessions: response 201 is gone"),
            ((*start, "properties", "budget", "properties", "steps"), None, "request.budget.steps is gone"),
            ((*start, "properties", "priority", "enum", 0), None, 'value "highest" of POST /v1/sessions: request.prio'),
            ((*start, "properties", "workflow", "anyOf", 1), None, "request.workflow was object or string"),
            ((*start, "required"), ["input"], "POST /v1/sessions: request.input is required now"),
            ((*started, "properties", "position"), None, "POST /v1/sessions: response 201.position is gone"),
            ((*started, "properties", "id", "type"), ["string", "null"], "id was string, and is null or string"),
            ((*started, "required"), [], "response 201.id may be absent now"),
        ]:
            self.names(openapi_breaks(document, edited(document, path, value)), expected)
        wider = edited(document, (*start, "properties", "priority"), {"type": ["string", "integer", "null"]})
        self.assertEqual(list(openapi_breaks(document, wider)), [])

    def test_error_codes(self):
        pages = tour(PREVIOUS, PREVIOUS).error_pages
        self.assertEqual(set(pages), error_codes(PREVIOUS))
        self.names(error_breaks(pages, edited(pages, ["locked"])), "error code locked is gone")
        self.names(error_breaks(pages, edited(pages, ["locked"], "locked (HTTP 423)")), "was HTTP 409, and is HTTP 423")

    def test_real_answers(self):
        answers = tour(PREVIOUS, PREVIOUS).answers
        for pattern, replacement, expected in [
            ('"payload":', '"other":', "answer.events[signal_received].data.payload is gone"),
            ('"tools_called"', '"other"', "answer.events[tools_called] is gone"),
            (r'"position": (\d+)', r'"position": "\1"', "answer.position was number, and is string"),
            (r'"payload": \d+', '"payload": null', "events[signal_received].data.payload was number, and is null"),
            ("ORCHESTRA_ATTEMPT", "OTHER", "answer.output.ORCHESTRA_ATTEMPT is gone"),
            (r"\(404 unknown_workflow", "(404 not_found", "POST /v1/sessions (404 unknown_workflow): answer is gone"),
        ]:
            self.names(answer_breaks(answers, json.loads(re.sub(pattern, replacement, json.dumps(answers)))), expected)

    def test_metrics(self):
        metrics = tour(PREVIOUS, PREVIOUS).metrics
        for old, new, expected in [
            ("orchestra_shards_led", "other", "metric orchestra_shards_led is gone"),
            ("orchestra_standby_behind_ms", "other", "series orchestra_standby_behind_ms is gone"),
            ("orchestra_router_acting_nodes", "other", "metric orchestra_router_acting_nodes is gone"),
            ("orchestra_log_syncs gauge", "orchestra_log_syncs counter", "was a gauge, and is a counter"),
            ("route=", "path=", "label route of orchestra_http_requests_total is gone"),
            ('le="0.25"', 'le="0.3"', "bucket 0.25 of orchestra_http_request_duration_seconds_bucket is gone"),
        ]:
            self.names(metric_breaks(metrics, metrics.replace(old, new)), expected)
        for rare in (
            "orchestra_certificate_expires_seconds",
            "spans_dropped",
            "orchestra_provider_fallback_seconds_count",
        ):
            self.names(rare_metric_breaks(PREVIOUS, Altered(lacks=rare), metrics), f"metric {rare} is gone")
