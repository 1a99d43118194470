"""Creates the context of every TLS client. The CLI imports this module, so it must stay light."""

import ssl
from pathlib import Path
from typing import Final

# Python's default includes VERIFY_X509_STRICT, which rejects the certificates of many private CAs,
# such as those without key identifiers.
VERIFY_FLAGS: Final = (
    ssl.VerifyFlags.VERIFY_X509_TRUSTED_FIRST | ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
)


def client_context(
    ca_file: str | Path | None = None, *, trusts_system: bool = True
) -> ssl.SSLContext:
    """Return a context that verifies servers and their names. Raises OSError.

    It trusts the CAs in `ca_file`. Without a file, it trusts the system's CAs or none.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags = VERIFY_FLAGS
    if ca_file:
        context.load_verify_locations(ca_file)
    elif trusts_system:
        context.load_default_certs()
    return context
