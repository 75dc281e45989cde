"""A mock of the three clouds on loopback. It issues credentials, checks them, and records what it is sent."""

from __future__ import annotations

import gzip
import hashlib
import hmac
import ipaddress
import json
import math
import re
import ssl
import threading
import time
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote, urlsplit

from answers import TOKENS_IN, answer
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

KEY = "canary-key-0123456789abcdef"
"""An API key, and the secret of the lasting credentials `AKIALASTING`."""
TENANT = "tenant"

_INCIDENTAL = re.compile(
    r"accept.*|connection|content-length|host|user-agent|idempotency-key|amz-sdk-.*|x-stainless-.*|x-goog-api-client"
    r"|x-amz-(date|content-sha256|security-token)"
)
"""Headers that describe the client or the connection, and those that are checked as part of a signature."""
_SIGNATURE = re.compile(
    r"AWS4-HMAC-SHA256 Credential=(\w+)/(\d{8}/(.+)/aws4_request), ?SignedHeaders=([\w;-]+), ?Signature=(\w+)"
)

Reply = tuple[int, object, dict[str, str]]


@dataclass(frozen=True)
class Call:
    """A request to a model. `authorization` says what kind of credentials it had, instead of their values."""

    target: str
    headers: dict[str, str]
    body: Any


class Cloud:
    """Serves at `url`, and with TLS at `authority`, which Entra's clients insist on."""

    def __init__(self, directory: Path) -> None:
        self.calls: list[Call] = []
        self.statuses: list[int] = []
        self.sign_ins: list[tuple[str, dict[str, str]]] = []
        self.strays: list[str] = []
        """Requests for anything else. As the proxy of all clients, the mock also gets those for other hosts."""
        self.lifetime = 3600
        self.refuses_sign_ins = False
        self.refuses_calls = False
        self.compresses = False
        self.expiries: dict[str, float] = {}
        self._lock = threading.Lock()
        self._servers = [_Server(self), _Server(self)]
        self.ca = directory / "ca.pem"
        secure = self._servers[1]
        secure.socket = _tls(self.ca).wrap_socket(secure.socket, server_side=True)
        self.url = f"http://127.0.0.1:{self._servers[0].server_port}"
        self.authority = f"https://127.0.0.1:{secure.server_port}"
        for server in self._servers:
            threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()

    def close(self) -> None:
        for server in self._servers:
            server.shutdown()
            server.server_close()

    def revoke(self) -> None:
        """Ends all credentials that it has issued, before their time."""
        with self._lock:
            self.expiries = dict.fromkeys(self.expiries, 0.0)

    def take(self) -> tuple[list[Call], list[int], list[tuple[str, dict[str, str]]]]:
        """The calls, their statuses and the sign-ins since the last time."""
        with self._lock:
            taken = self.calls, self.statuses, self.sign_ins
            self.calls, self.statuses, self.sign_ins = [], [], []
            return taken

    def issue(self) -> str:
        token = f"canary-token-{len(self.expiries):012}"
        self.expiries[token] = math.ceil(time.time()) + self.lifetime
        return token

    def handle(self, method: str, target: str, headers: Message, body: bytes) -> Reply:
        url = urlsplit(target)
        with self._lock:
            if url.path.endswith("/openid-configuration"):
                root = f"{self.authority}/{TENANT}"
                endpoints = {"authorization_endpoint": f"{root}/authorize", "issuer": f"{root}/v2.0"}
                return 200, {"token_endpoint": f"{root}/oauth2/v2.0/token", **endpoints}, {}
            if target.startswith(("/sign-in/", f"/{TENANT}/", "/computeMetadata/")):
                fields = json.loads(body) if body.startswith(b"{") else dict(parse_qsl(body.decode() or url.query))
                self.sign_ins.append((url.path.rstrip("/"), fields))
                return self._sign_in(url.path, fields)
            parsed = json.loads(body) if method == "POST" and target.startswith("/") else None
            if parsed is None or (answered := answer(url.path, parsed)) is None:
                self.strays.append(f"{method} {target}")
                return 404, {}, {}
            identity, refusal = self._authenticate(target, headers, body)
            kept = {name.lower(): value for name, value in headers.items() if not _INCIDENTAL.fullmatch(name.lower())}
            self.calls.append(Call(target, kept | identity, parsed))
            reply = refusal or (200, answered, {"x-amzn-bedrock-input-token-count": str(TOKENS_IN)})
            self.statuses.append(reply[0])
            return reply

    def _sign_in(self, path: str, fields: dict[str, str]) -> Reply:
        if self.refuses_sign_ins:
            return 400, {"error": "invalid_client", "error_description": f"the mock refuses {fields}"}, {}
        token = self.issue()
        expiry = int(self.expiries[token])
        if not path.startswith("/sign-in/aws"):
            kind = "urn:ietf:params:oauth:token-type:access_token"
            times = {"expires_in": self.lifetime, "expires_on": str(expiry)}
            about = {"token_type": "Bearer", "issued_token_type": kind, "resource": fields.get("resource", "")}
            return 200, {"access_token": token, **times, **about}, {"metadata-flavor": "Google"}
        date = datetime.fromtimestamp(expiry, timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
        keys = {"AccessKeyId": "ASIAPASSING", "SecretAccessKey": f"secret-{token}", "Expiration": date}
        if "Action" not in fields:
            return 200, {**keys, "Token": token}, {}
        xml = "".join(f"<{name}>{value}</{name}>" for name, value in {**keys, "SessionToken": token}.items())
        for name in ("Credentials", f"{fields['Action']}Result", f"{fields['Action']}Response"):
            xml = f"<{name}>{xml}</{name}>"
        return 200, xml, {"content-type": "text/xml"}

    def _is_valid(self, token: str) -> bool:
        return not self.refuses_calls and (token == KEY or time.time() < self.expiries.get(token, 0))

    def _authenticate(self, target: str, headers: Message, body: bytes) -> tuple[dict[str, str], Reply | None]:
        """Returns what stands for `authorization` in the record, and the refusal if there is one."""
        authorization = headers.get("authorization", "")
        if signed := _SIGNATURE.fullmatch(authorization):
            key_id, scope, place, names, signature = signed.groups()
            identity = {"authorization": f"signature of {key_id} for {place}"}
            token = headers.get("x-amz-security-token", KEY)
            secret = KEY if key_id == "AKIALASTING" else f"secret-{token}"
            if signature != _signature(secret, scope, names.split(";"), target, headers, body):
                return identity, (
                    403,
                    {"message": "wrong signature"},
                    {"x-amzn-errortype": "InvalidSignatureException"},
                )
            expired = {"message": f"The security token {token} included in the request is expired"}
            refusal: Reply = 403, expired, {"x-amzn-errortype": "ExpiredTokenException"}
        else:
            token = authorization.removeprefix("Bearer ") or headers.get("api-key") or headers.get("x-goog-api-key", "")
            identity = {"authorization": "Bearer TOKEN"} if token in self.expiries else {}
            refusal = 401, {"error": {"code": 401, "message": f"{token} is not valid"}}, {}
        return identity, None if self._is_valid(token) else refusal


def _signature(secret: str, scope: str, names: list[str], target: str, headers: Message, body: bytes) -> str | None:
    """Signature Version 4 of a `POST` without a query; `None` if it leaves out a header that has to be signed."""
    digest = hashlib.sha256(body).hexdigest()
    required = {"host", "x-amz-date", *(name.lower() for name in headers if name.lower().startswith("x-amz-"))}
    if not required <= set(names) or headers.get("x-amz-content-sha256", digest) != digest:
        return None
    lines = [f"{name}:{' '.join(headers.get(name, '').split())}" for name in names]
    canonical = "\n".join(["POST", quote(target), "", *lines, "", ";".join(names), digest])
    text = "\n".join(["AWS4-HMAC-SHA256", headers["x-amz-date"], scope, hashlib.sha256(canonical.encode()).hexdigest()])
    key = f"AWS4{secret}".encode()
    for part in [*scope.split("/"), text]:
        key = hmac.digest(key, part.encode(), "sha256")
    return key.hex()


def _tls(ca: Path) -> ssl.SSLContext:
    """A context with a certificate for 127.0.0.1. Writes that of its authority to `ca`."""
    key, now, pem = ec.generate_private_key(ec.SECP256R1()), datetime.now(timezone.utc), serialization.Encoding.PEM

    def certificate(name: str, *extensions: x509.ExtensionType) -> bytes:
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={common}") for common in ("authority", name))
        builder = x509.CertificateBuilder(
            issuer, subject, key.public_key(), x509.random_serial_number(), now - timedelta(1), now + timedelta(1)
        )
        for extension in extensions:
            builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
        signed: bytes = builder.sign(key, hashes.SHA256()).public_bytes(pem)
        return signed

    # Since Python 3.13, the usage and the identifiers of keys are required.
    signs = x509.KeyUsage(False, False, False, False, False, True, True, False, False)
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    ca.write_bytes(certificate("authority", x509.BasicConstraints(True, None), signs, identifier))
    address = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    own = certificate("mock", address, x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier))
    file = ca.with_name("server.pem")
    file.write_bytes(own + key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    return context


class _Server(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, cloud: Cloud) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.cloud = cloud


class _Handler(BaseHTTPRequestHandler):
    server: _Server

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        status, content, headers = self.server.cloud.handle(self.command, self.path, self.headers, body)
        kind = "text/event-stream" if isinstance(content, str) else "application/json"
        data = (content if isinstance(content, str) else json.dumps(content)).encode()
        if self.server.cloud.compresses and isinstance(content, str):
            data, headers = gzip.compress(data), {**headers, "content-encoding": "gzip"}
        self.send_response(status)
        for name, value in {"content-type": kind, "content-length": str(len(data)), **headers}.items():
            self.send_header(name, value)
        self.send_header("connection", "close")
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_PUT = do_CONNECT = do_POST

    def log_message(self, format: str, *args: object) -> None:
        pass
