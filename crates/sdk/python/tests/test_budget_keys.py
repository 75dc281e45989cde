"""Budgets by key."""

from datetime import timedelta

import pytest

from orchestra import Budget, Usage, Worker, errors
from orchestra.testing import Node


def test_the_sessions_of_a_key_share_its_budget():
    calls, key = [], "a&b/c+d"

    async def ask(task):
        def call():
            calls.append(task.input)
            task.report_usage(Usage(model="m", input_tokens=10))

        await task.run("model", call)

    with Node() as node, node.client() as client:
        worker = Worker(node.url)
        worker.task("ask")(ask)

        def run(number):
            options = {"budget_key": key, "budget": Budget(tokens=15), "budget_period": timedelta(hours=1)}
            client.submit(queue="ask", input=number, **options).result(timeout=60)

        with pytest.raises(TypeError, match="timedelta"):
            client.submit(queue="ask", budget_key=key, budget_period="30d")
        with node.serve(worker):
            run(0)
            for number in (1, 2):
                with pytest.raises(errors.Error, match="budget key"):
                    run(number)
            balance = client.budget_key(key)
            assert (calls, balance["spent"]["tokens"], balance["exceeded"]) == ([0, 1], 20, True)
            assert list(client.budget_keys()) == [balance]
            client.reset_budget_key(key)
            run(3)
