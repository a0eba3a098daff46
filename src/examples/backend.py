"""A backend for moim.

It masks a word, keeps everybody but ada out of the room "staff", and lets users search their own messages.
backend.mjs is the same program in JavaScript. The guide is src/docs/extend/backend.md in moim's repository.

    pip install standardwebhooks
    (umask 077; set -C; moim token secret > backend.secret)
    python3 backend.py                    # listens on HOST and PORT, or else on 127.0.0.1:4000
"""

import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from standardwebhooks import Webhook, WebhookVerificationError

RUDE_WORD = "darn"

# The search index: messages by their id. A real backend keeps the index and last_event_id in its database.
messages: dict[str, dict] = {}
last_event_id = ""
# Each request has its own thread, and all threads share the index.
lock = threading.Lock()


def refuse(code: str, message: str) -> dict:
    return {"ok": False, "error": {"code": code, "message": message}}


def check(request: dict) -> dict:
    """Allows, refuses or changes an event of a client, before moim stores it."""
    if request["event"] == "join" and request["room"] == "staff" and request["user"] != "ada":
        return refuse("staff_only", "ask ada")

    # Members see more than the text: a client chooses the other fields, the mid and the emoji too.
    for name in ("fields", "mid", "emoji"):
        if RUDE_WORD in str(request.get(name)):
            return refuse("rude", "be friendly")

    # A join and a reaction have no text.
    if "text" not in request:
        return {"ok": True}
    return {"ok": True, "text": request["text"].replace(RUDE_WORD, "****")}


def search(request: dict) -> dict:
    """Handles the forwarded event "search". The result is the client's ack."""
    # moim checks neither rights nor arguments of a forwarded event, so this function checks both.
    args = request["args"]
    if len(args) != 1 or not isinstance(args[0], str):
        return {"ok": True}
    found = []
    for message in messages.values():
        is_own = message["ns"] == request["ns"] and message["user"] == request["user"]
        if is_own and args[0] in str(message["text"]):
            found.append(message["text"])
    return {"ok": True, "found": found}


def update_index(request: dict) -> dict:
    """Applies a batch of the webhook to the search index. A real index also handles room_deleted and user_deleted."""
    global last_event_id
    for event in request["events"]:
        # An event can come twice. Ids only grow, and sort as text.
        if event["id"] <= last_event_id:
            continue
        if event["type"] in ("message", "edited"):
            messages[event["data"]["id"]] = event["data"]
        if event["type"] == "deleted":
            messages.pop(event["data"]["id"], None)
        last_event_id = event["id"]
    return {"ok": True}


# The handler for each "type" of request.
HANDLERS = {"check": check, "forward": search, "events": update_index}

signatures = Webhook(Path("backend.secret").read_text().strip())


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        # The signature covers the exact bytes, so the library needs the body before any parser has read it.
        body = self.rfile.read(int(self.headers["content-length"]))
        try:
            request = signatures.verify(body, dict(self.headers))
        except WebhookVerificationError:
            self.send_error(401)
            return

        with lock:
            result = HANDLERS[request["type"]](request)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(result).encode())


class Server(ThreadingHTTPServer):
    # Each node can open hundreds of connections at once, and Python's default lets only 5 of them wait.
    request_queue_size = 1024


Server((os.environ.get("HOST", "127.0.0.1"), int(os.environ.get("PORT", 4000))), Handler).serve_forever()
