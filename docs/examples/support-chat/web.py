"""Serves the chat page to one customer, and makes its token. No message passes through here."""

import argparse
import json
import os
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from orchestra import BlockingClient, Budget

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("customer")
parser.add_argument("--port", type=int, default=8000)
parser.add_argument("--tokens", type=int, default=200_000, help="the customer's budget for a calendar month")
options = parser.parse_args()

# Where browsers reach a node.
PUBLIC_URL = os.environ.get("ORCHESTRA_URL", "http://127.0.0.1:7100")
client = BlockingClient(os.environ.get("DESK_GRPC_URL", "http://127.0.0.1:7101"))


class Handler(SimpleHTTPRequestHandler):
    def do_POST(self) -> None:
        if self.path != "/token":
            return self.send_error(404)
        # Your own server takes the customer from its sign-in.
        customer = options.customer
        token = client.conversation_token(
            customer,
            rights=["send", "stream", "history"],
            queue="desk",
            input={"customer": customer},
            budget_key=customer,
            budget=Budget(tokens=options.tokens),
        )
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({"node": PUBLIC_URL, "conversation": customer, "token": token}).encode())


handler = partial(Handler, directory=Path(__file__).with_name("page"))
ThreadingHTTPServer(("127.0.0.1", options.port), handler).serve_forever()
