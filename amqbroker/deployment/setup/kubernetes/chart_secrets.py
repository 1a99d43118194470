"""The commands that print the Kubernetes Secrets of the Helm chart in config/chart.

Internal connections and clients have separate CAs, because every certificate of the internal CA
makes its holder a member. One Secret, which no pod mounts, keeps both CAs and their host names.

Imports are local, because `amqbroker --help` loads this module.
"""

import json
import re
from base64 import b64decode, b64encode
from secrets import token_hex
from typing import BinaryIO, Final

import click

from amqbroker.deployment.setup.files import SetupError
from amqbroker.small_files import FILE_BYTES_MAX
from amqbroker.text.json_reader import read_json

CHART: Final = "amqbroker"
# A StatefulSet's name has at most 52 characters, and the chart appends "-zookeeper".
FULL_NAME_MAX: Final = 42
_ROLES: Final = ("internal", "clients")

_names_option: Final = click.option(
    "--name", "names", metavar="HOST", multiple=True, help="A further name that clients connect to."
)


def _check_label(_context: click.Context, _option: click.Parameter, text: str | None) -> str | None:
    if text is not None and not re.fullmatch(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", text):
        raise click.BadParameter("use up to 63 lowercase letters, digits and inner hyphens")
    return text


@click.command("secrets")
@click.argument("release", callback=_check_label)
@click.option(
    "-n", "--namespace", required=True, callback=_check_label, help="The release's namespace."
)
@_names_option
@click.option("--fullname", callback=_check_label, help="The chart's fullnameOverride, if set.")
@click.option(
    "--cluster-domain", default="cluster.local", help="The chart's clusterDomain, if set."
)
def secrets(
    release: str, namespace: str, names: tuple[str, ...], fullname: str | None, cluster_domain: str
) -> None:
    """Print new Kubernetes Secrets for a release of the Helm chart.

    They hold certificates and passwords. Pipe them into `kubectl create -f -`, which never replaces
    those of a running cluster.
    """
    from amqbroker.deployment.setup.generation.certificates import new_authority
    from amqbroker.deployment.setup.generation.plan import ADMINISTRATOR, APPLICATION, check_host

    name = fullname or (release if CHART in release else f"{release}-{CHART}")
    name = name[:FULL_NAME_MAX].removesuffix("-")
    domain = f"{namespace}.svc.{check_host(cluster_domain)}"
    service = f"{name} {name}.{namespace} {name}.{namespace}.svc {name}.{domain}"
    authorities: dict[str, str] = {}
    for role in _ROLES:
        ca = new_authority(f"{name} {role} CA")
        authorities |= {f"{role}.crt": ca.certificate, f"{role}.key": ca.key}
    authorities["internal.hosts"] = f"*.{name}-nodes.{domain} *.{name}-zookeeper.{domain}"
    # `kubectl port-forward` needs localhost.
    authorities["clients.hosts"] = f"{service} *.{name}-nodes.{domain} localhost"
    users = {user: token_hex(16) for user in (ADMINISTRATOR, APPLICATION)}
    _print(name, namespace, {**_issue(authorities, names), "users": users})


@click.command("renew-secrets")
@click.argument("file", type=click.File("rb"))
@_names_option
def renew_secrets(file: BinaryIO, names: tuple[str, ...]) -> None:
    """Print the Helm chart's Secrets with new certificates.

    FILE, or - for standard input, is the output of `kubectl get secret NAME-authorities -o json`.
    Pipe the result into `kubectl replace -f -`. The CAs and the passwords stay the same.
    """
    try:
        data = file.read(FILE_BYTES_MAX)
        secret = read_json(data.decode(json.detect_encoding(data)))
        name, namespace = secret["metadata"]["name"], secret["metadata"]["namespace"]
        authorities = {key: b64decode(value).decode() for key, value in secret["data"].items()}
        _print(name.removesuffix("-authorities"), namespace, _issue(authorities, names))
    except ValueError, LookupError, TypeError, AttributeError:
        text = "the input is not the output of `kubectl get secret NAME-authorities -o json`"
        raise SetupError(text) from None


def _issue(authorities: dict[str, str], names: tuple[str, ...]) -> dict[str, dict[str, str]]:
    """Return the contents of the certificates' Secrets, by the suffix of their names."""
    from amqbroker.deployment.setup.generation.certificates import KeyPair, issue_for_node
    from amqbroker.deployment.setup.generation.plan import check_host

    hosts = dict.fromkeys([*authorities["clients.hosts"].split(), *map(check_host, names)])
    authorities = authorities | {"clients.hosts": " ".join(hosts)}
    found = {"authorities": authorities}
    for role in _ROLES:
        ca = KeyPair(authorities[f"{role}.crt"], authorities[f"{role}.key"])
        pair = issue_for_node(ca, authorities[f"{role}.hosts"].split())
        found[role] = {"tls.crt": pair.certificate, "tls.key": pair.key, "ca.crt": ca.certificate}
    return found


def _print(name: str, namespace: str, contents: dict[str, dict[str, str]]) -> None:
    items = [
        {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": f"{name}-{suffix}", "namespace": namespace},
            "type": "kubernetes.io/tls" if suffix in _ROLES else "Opaque",
            "data": {key: b64encode(text.encode()).decode() for key, text in data.items()},
        }
        for suffix, data in contents.items()
    ]
    click.echo(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}, indent=2))
