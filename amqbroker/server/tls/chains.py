"""Limits the length of a client's certificate chain, for which `ssl` has no option."""

import ssl
from collections import OrderedDict
from hashlib import sha256
from typing import Any, Final, override

# The size of OpenSSL's cache of sessions that clients can resume.
SESSIONS_MAX: Final = 20_480


def limit_chains(context: ssl.SSLContext, intermediates_max: int, *, needs_issuer: bool) -> None:
    """Fail the handshakes whose path to the root has more intermediate CAs than the limit.

    `needs_issuer` also refuses a self-signed certificate that is itself among the trusted ones.
    The trusted CAs must already be loaded.
    """
    issuers = {each["subject"]: each["issuer"] for each in context.get_ca_certs()}
    # A resumed session has no chain, and may stem from a handshake that was refused here.
    accepted: OrderedDict[bytes, None] = OrderedDict()

    class Connection(ssl.SSLObject):
        @override
        def do_handshake(self) -> None:
            super().do_handshake()
            certificate = self.getpeercert(binary_form=True)
            if certificate is None:
                return
            digest = sha256(certificate).digest()
            # The public get_verified_chain() returns only DER bytes.
            chain = self._sslobj.get_verified_chain()  # type: ignore[attr-defined]
            reason = ""
            if not chain:
                if digest not in accepted:
                    reason = "it resumes a session whose certificate was not accepted"
            elif needs_issuer and len(chain) == 1:
                reason = "it is self-signed, and tls.complete_chains is set"
            else:
                path = [each.get_info() for each in chain[1:]]
                if _count_intermediates(path, issuers) > intermediates_max:
                    reason = f"its chain is longer than tls.intermediates_max ({intermediates_max})"
            if reason:
                error = ssl.SSLCertVerificationError(reason)
                error.reason, error.verify_message = "CERTIFICATE_VERIFY_FAILED", reason
                raise error
            accepted[digest] = None
            accepted.move_to_end(digest)
            if len(accepted) > SESSIONS_MAX:
                accepted.popitem(last=False)

    context.sslobject_class = Connection


def _count_intermediates(path: list[dict[str, Any]], issuers: dict[Any, Any]) -> int:
    """Count the CAs that are not self-issued. OpenSSL's path ends at the first trusted one."""
    known = issuers | {each["subject"]: each["issuer"] for each in path}
    below_trusted = sum(each["subject"] != each["issuer"] for each in path[:-1])
    seen = set()
    name = path[-1]["subject"] if path else None
    while known.get(name, name) != name and name not in seen:
        seen.add(name)
        name = known[name]
    return below_trusted + len(seen)
