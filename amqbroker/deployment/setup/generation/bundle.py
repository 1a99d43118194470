"""The bundle, which carries one node's files from the operator's machine to that node.

It is a tar archive of the node's configuration directory and a manifest, compressed with gzip,
whose checksum reveals damage. It is read in memory and never extracted.
"""

import gzip
import io
import tarfile
import zlib
from pathlib import PurePath
from typing import Annotated, Final

import msgspec
from msgspec import DecodeError, Meta, Struct

from amqbroker.deployment.setup.files import SetupError
from amqbroker.deployment.setup.generation.node_files import (
    AUTHORITY,
    BROKER_CONFIG,
    NODE_PAIR,
    Layout,
    node_files,
)
from amqbroker.deployment.setup.generation.plan import Name, Node, Plan

SIZE_MAX: Final = 16 << 20
_MANIFEST: Final = "bundle.json"

type RelativePath = Annotated[str, Meta(pattern=r"\A(tls/|operators/|files/)?\w[\w.-]*\Z")]


class Bundle(Struct):
    cluster: Name
    revision: int
    node: Node
    peers: list[Node]
    founder: str
    revoked_operators: list[Name]
    files: dict[RelativePath, str]
    earlier_revisions: tuple[int, ...] = ()
    former_authorities: tuple[str, ...] = ()
    # These serve only to rebuild a lost directory. Bundles of 0.7 lack them, and name the balancer
    # only in their certificate.
    settings: str = ""
    own_authority: str = ""
    load_balancer: str | None = None

    @classmethod
    def of(cls, plan: Plan, node: Node, layout: Layout) -> Bundle:
        peers = [other for other in plan.nodes if other is not node]
        revoked = [name for name, pair in plan.operators.items() if pair is None]
        files = node_files(plan, node, layout)
        bundle = cls(plan.name, plan.revision, node, peers, plan.founder, revoked, files)
        bundle.earlier_revisions = tuple(plan.earlier_revisions)
        bundle.former_authorities = tuple(plan.former_authorities)
        bundle.settings, bundle.own_authority = plan.settings, plan.own_authority
        bundle.load_balancer = plan.load_balancer
        return bundle

    def descends_from(self, revision: int) -> bool:
        return revision in (self.revision, *self.earlier_revisions)

    def operators(self) -> dict[str, str]:
        """Return each operator's certificate."""
        paths = {PurePath(name): text for name, text in self.files.items()}
        return {path.stem: text for path, text in paths.items() if path.parent.name == "operators"}

    def expects_data(self) -> bool:
        """Return whether the bundle is for a machine that has been running a single broker."""
        return self.founder == self.node.name and not self.node.is_replacement

    def may_be_first(self) -> bool:
        """Return whether the other machines may not exist yet."""
        return not (self.founder or self.node.is_added or self.node.is_replacement)

    def pack(self) -> bytes:
        manifest = msgspec.json.encode(msgspec.structs.replace(self, files={})).decode()
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
            for name, text in {_MANIFEST: manifest, **self.files}.items():
                member, data = tarfile.TarInfo(name), text.encode()
                member.size, member.mode, member.mtime = len(data), 0o600, self.revision
                archive.addfile(member, io.BytesIO(data))
        return buffer.getvalue()

    @classmethod
    def unpack(cls, data: bytes, source: str) -> Bundle:
        try:
            content = gzip.GzipFile(fileobj=io.BytesIO(data)).read(SIZE_MAX)
            with tarfile.open(fileobj=io.BytesIO(content), mode="r:") as archive:
                files = {
                    member.name: file.read().decode()
                    for member in archive
                    if (file := archive.extractfile(member))
                }
            manifest = msgspec.json.decode(files.pop(_MANIFEST), type=dict)
            if missing := {AUTHORITY, BROKER_CONFIG, NODE_PAIR} - files.keys():
                raise KeyError(*missing)
            return msgspec.convert(manifest | {"files": files}, cls)
        except OSError, EOFError, KeyError, ValueError, zlib.error, tarfile.TarError, DecodeError:
            raise SetupError(
                f"{source} is damaged or is not a bundle: copy NODE.tgz from the cluster's "
                "directory again"
            ) from None
