#!/usr/bin/python3 -u
"""smtp.py PORT: prints the mail of "me", after STARTTLS and a login.

Its certificate is written to smtp.pem in the working directory.
"""

import signal
import ssl
import subprocess
import sys

from aiosmtpd.controller import Controller
from aiosmtpd.handlers import Debugging

NEW_CERTIFICATE = """
    openssl req -x509 -newkey ed25519 -noenc -keyout smtp.key -out smtp.pem -subj /CN=smtp
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
"""


def is_known(_mechanism: str, user: bytes, password: bytes) -> bool:
    print("login of", user)
    return (user, password) == (b"me", b"open sesame")


subprocess.run(NEW_CERTIFICATE.split(), check=True)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("smtp.pem", "smtp.key")
Controller(
    Debugging(),
    hostname="127.0.0.1",
    port=int(sys.argv[1]),
    server_hostname="localhost",
    ready_timeout=60,
    tls_context=tls,
    require_starttls=True,
    auth_required=True,
    auth_callback=is_known,
).start()
signal.pause()
