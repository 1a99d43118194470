"""The subcommands of `amqbroker cluster`, and the instructions that they print.

Imports are local, because `amqbroker --help` loads this module.
"""

import os
import shlex
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final, override

import click

from amqbroker.console.client import BrokerError
from amqbroker.console.exits import EXIT_FAILED, fail
from amqbroker.console.help import SectionedGroup
from amqbroker.deployment.setup.files import SetupError, locked
from amqbroker.deployment.setup.kubernetes.chart_secrets import renew_secrets, secrets
from amqbroker.errors import DiskError

if TYPE_CHECKING:
    from amqbroker.deployment.setup.generation.plan import ExternalZooKeeper, Node, Plan

_FILE: Final = click.Path(exists=True, dir_okay=False, path_type=Path)
_directory_argument: Final = click.argument("directory", type=click.Path(path_type=Path))


class _Group(SectionedGroup):
    @override
    def invoke(self, ctx: click.Context) -> Any:
        from amqbroker.config import ConfigError

        try:
            return super().invoke(ctx)
        except ConfigError as error:
            fail(EXIT_FAILED, *map(str, error.problems))
        except SetupError as error:
            fail(EXIT_FAILED, *error.args)
        except BrokerError as error:
            fail(EXIT_FAILED, *error.plain_explanation.splitlines())
        except BrokenPipeError:
            raise
        except (DiskError, OSError) as error:
            fail(EXIT_FAILED, str(error))


@click.group("cluster", cls=_Group, sections={"Setting up": ("trial", "init", "install")})
def cluster() -> None:
    """Set up and change a secure cluster or single broker.

    `install` runs on each machine. The other commands run on your own machine, and change only
    files there.
    """


cluster.add_command(secrets)
cluster.add_command(renew_secrets)


def _certificate_options[Command: Callable[..., None]](command: Command) -> Command:
    for name, text in (
        ("--ca", "The CA of --certificate, unless the clients' systems already trust it."),
        ("--key", "The key of --certificate, unless it is in the same file."),
        ("--certificate", "Your own certificate for AMQP and HTTPS, followed by its chain."),
    ):
        command = click.option(name, type=_FILE, help=text)(command)
    return command


def _use_own(plan: Plan, certificate: Path | None, key: Path | None, ca: Path | None) -> None:
    from amqbroker.deployment.setup.generation import certificates

    if certificate:
        plan.own_pair = certificates.read_pair(certificate, key)
    elif key or ca:
        raise click.UsageError("--key and --ca need --certificate")
    if ca:
        plan.own_authority = certificates.read_certificates(ca)


def _external_zookeeper(hosts: str, ca: Path | None, pair: Path | None) -> ExternalZooKeeper:
    from amqbroker.config import Listener, parse_listener
    from amqbroker.deployment.setup.generation import certificates
    from amqbroker.deployment.setup.generation.plan import ExternalZooKeeper, check_host

    external = ExternalZooKeeper([])
    for text in hosts.split(","):
        address = parse_listener(text.strip(), 2181)
        if address is None:
            raise click.UsageError(f"--zookeeper needs HOST:PORT for each server, not {text!r}")
        external.hosts.append(str(Listener(check_host(address.host), address.port)))
    if ca:
        external.ca_certificates = certificates.read_certificates(ca)
        external.pair = certificates.read_pair(pair, None) if pair else None
    elif pair:
        raise click.UsageError("--zookeeper-certificate needs --zookeeper-ca")
    else:
        click.echo("warning: without --zookeeper-ca, ZooKeeper is used without TLS", err=True)
    return external


@cluster.command()
@click.argument("name")
@click.argument("hosts", nargs=-1, required=True)
@click.option(
    "--existing", is_flag=True, help="Keep the data and users of the first host's broker."
)
@click.option("--load-balancer", metavar="HOST", help="The name through which clients connect.")
@_certificate_options
@click.option("--zookeeper", metavar="HOST:PORT,...", help="Use these existing ZooKeeper servers.")
@click.option("--zookeeper-ca", type=_FILE, help="Their CA, which turns on TLS.")
@click.option("--zookeeper-certificate", type=_FILE, help="A client certificate and key for them.")
def init(
    name: str,
    hosts: tuple[str, ...],
    existing: bool,
    load_balancer: str | None,
    zookeeper: str | None,
    zookeeper_ca: Path | None,
    zookeeper_certificate: Path | None,
    **own: Path | None,
) -> None:
    """Create the directory NAME, with a bundle for each host.

    A host is a name or an IP address, optionally with its zone: mq1.example.com@zone-a. One host
    gives a single broker, and three or more give a cluster.
    """
    from amqbroker.deployment.setup.generation.directory import create
    from amqbroker.deployment.setup.generation.plan import (
        ADMINISTRATOR,
        APPLICATION,
        Plan,
        check_host,
        parse_node,
    )

    plan, directory = Plan.new(name), Path(name)
    plan.load_balancer = check_host(load_balancer) if load_balancer else ""
    _use_own(plan, **own)
    if zookeeper or zookeeper_ca or zookeeper_certificate:
        external = _external_zookeeper(zookeeper or "", zookeeper_ca, zookeeper_certificate)
        plan.external_zookeeper = external
    plan.add_nodes([parse_node(host) for host in hosts])
    if existing:
        plan.founder = plan.nodes[0].name
    else:
        plan.add_user(ADMINISTRATOR)
        plan.add_user(APPLICATION)
    create(directory, plan)
    click.echo(f"Created {directory}/. It holds all keys: keep it private, and back it up.\n")
    _print_ports(plan)
    click.echo(
        f"For encryption, metrics or other settings, edit {directory}/settings.yaml, and run:"
    )
    click.echo(f"  amqbroker cluster update {directory}\n")
    _print_installs(directory, plan, is_founding=True)
    front = plan.entry_points()[0]
    login = "your users" if existing else f"{ADMINISTRATOR}; see {directory}/admin-password"
    status = "cluster_status" if len(plan.nodes) > 1 else "status"
    click.echo(f"\nCheck:    amqbroker ctl --remote {directory} {status}")
    click.echo(f"Web UI:   https://{front.address(front.ports.https)}/ ({login})")
    click.echo(f"Clients:  copy the files of {directory}/clients to your application:")
    click.echo(f"          {', '.join(sorted(os.listdir(directory / 'clients')))}")
    if existing:
        click.echo(f"          and put one of your users in {directory}/clients/login")


@cluster.command()
@click.argument("bundle", type=click.File("rb"))
@click.option("--dry-run", is_flag=True, help="Check the machine and list the changes.")
@click.option("--replace-edited", is_flag=True, help="Overwrite conflicting edits, keeping copies.")
@click.option("--from-backup", is_flag=True, help="Accept a bundle from an outdated directory.")
@click.option("--new-keys", is_flag=True, help="Accept the keys from `replace-keys`, and restart.")
@click.option("--restart", is_flag=True, help="Restart the broker if a changed setting needs it.")
@click.option(
    "--force",
    is_flag=True,
    help="Restart a node that cannot be spared, and accept failed settings checks and alarms.",
)
@click.option("--without-key", is_flag=True, help="Accept a plaintext node among encrypted ones.")
@click.option("--behind-nat", is_flag=True, help="Accept a host address that this machine lacks.")
@click.option(
    "--force-vote",
    is_flag=True,
    help="Let ZooKeeper vote without data, after two of its three machines were lost.",
)
@click.option(
    "--timeout",
    metavar="SECONDS",
    type=click.IntRange(min=1),
    default=120,
    help="How long to wait for a spare node, and for each step of the start (default: 120).",
)
def install(bundle: BinaryIO, **options: Any) -> None:
    """Install or update this machine's node, as root.

    It checks the machine and the settings, writes the files and systemd units, starts or reloads
    the services, and waits until the node is ready or needs another machine. Before a restart, it
    waits until the cluster can spare the node, and drains it. If the broker does not become ready,
    it returns to the previous settings. It can be repeated, can run on all machines at once, and
    keeps your edits. If BUNDLE is -, it is read from standard input.
    """
    from amqbroker.deployment.setup.generation.bundle import SIZE_MAX, Bundle
    from amqbroker.deployment.setup.generation.node_files import SYSTEM
    from amqbroker.deployment.setup.installation.hangups import survive_hangup
    from amqbroker.deployment.setup.installation.install import Installation, Options

    unpacked = Bundle.unpack(bundle.read(SIZE_MAX), bundle.name)
    if os.geteuid() != 0:
        raise SetupError("only root can install a node: repeat the command with sudo")
    os.umask(0o022)
    survive_hangup()
    with locked(SYSTEM.config.parent):
        Installation(unpacked, Options(**options)).run()


@cluster.command()
def trial() -> None:
    """Run a temporary three-node cluster on this machine.

    It needs Java and ZooKeeper, and listens only on 127.0.0.1.
    """
    from amqbroker.deployment.setup.trial import run_trial

    run_trial()


@cluster.command()
@_directory_argument
@click.option("--load-balancer", metavar="HOST", help="The name through which clients connect.")
@click.option(
    "--name", "names", metavar="HOST", multiple=True, help="A further name for the certificates."
)
@_certificate_options
def update(
    directory: Path, load_balancer: str | None, names: tuple[str, ...], **own: Path | None
) -> None:
    """Check settings.yaml and its files, and put them in the bundles."""
    from amqbroker.deployment.setup.generation.plan import check_host

    with _changing(directory) as plan:
        _use_own(plan, **own)
        if hosts := [check_host(each) for each in (*names, load_balancer) if each]:
            plan.add_names(hosts)
        if load_balancer is not None:
            plan.load_balancer = load_balancer and hosts[-1]
        plan.check_own_certificate(*hosts)
    _print_installs(directory, plan, option="--restart ", is_founding=True)


@cluster.command()
@_directory_argument
@click.argument("hosts", nargs=-1, required=True)
@_certificate_options
def add(directory: Path, hosts: tuple[str, ...], **own: Path | None) -> None:
    """Add nodes, or grow a single broker into a cluster."""
    from amqbroker.deployment.setup.generation.plan import parse_node

    with _changing(directory) as plan:
        count = len(plan.nodes)
        _use_own(plan, **own)
        plan.add_nodes([parse_node(host) for host in hosts])
    _print_ports(plan)
    _print_installs(directory, plan, plan.nodes[count:], is_founding=count == 1)
    click.echo(f"\nThen spread the queues:\n  {_ctl(directory)} rebalance")


@cluster.command()
@_directory_argument
@click.argument("name", metavar="NODE")
@click.argument("host", required=False)
@_certificate_options
def replace(directory: Path, name: str, host: str | None, **own: Path | None) -> None:
    """Move a node whose machine or disk is lost to an empty machine.

    Give HOST if the new machine has another host name. The node keeps its name.
    """
    from amqbroker.deployment.setup.generation.plan import parse_node

    with _changing(directory) as plan:
        node = plan.node(name)
        old_host = node.host
        _use_own(plan, **own)
        plan.replace_node(node, parse_node(host or old_host))
    if len(plan.nodes) > 1:
        click.echo("Make sure that the old machine stays off, and remove its membership:")
        click.echo(f"  {_ctl(directory)} forget_cluster_node {node.name}\n")
    _print_installs(directory, plan, [node])


@cluster.command()
@_directory_argument
@click.argument("name", metavar="NODE")
def remove(directory: Path, name: str) -> None:
    """Remove a node that has left the cluster from the directory."""
    from amqbroker.deployment.setup.generation.directory import bundle_path

    with _changing(directory) as plan:
        node = plan.node(name)
        plan.remove_node(node)
    bundle_path(directory, node).unlink(missing_ok=True)
    click.echo(f"If {node.name} is still a member, drain and stop it, and then run:")
    click.echo(f"  {_ctl(directory)} forget_cluster_node {node.name}")


@cluster.command()
@_directory_argument
@_certificate_options
@click.option(
    "--zookeeper-certificate", type=_FILE, help="A new certificate for an existing ZooKeeper."
)
def renew(directory: Path, zookeeper_certificate: Path | None, **own: Path | None) -> None:
    """Issue new certificates for all nodes and their ZooKeeper servers.

    The CA stays the same, so clients and operators need no new files.
    """
    from amqbroker.deployment.setup.generation import certificates

    with _changing(directory) as plan:
        _use_own(plan, **own)
        if zookeeper_certificate:
            if not (plan.external_zookeeper and plan.external_zookeeper.ca_certificates):
                raise SetupError(f"{plan.name} was not created with --zookeeper-ca")
            plan.external_zookeeper.pair = certificates.read_pair(zookeeper_certificate, None)
        for node in plan.nodes:
            plan.renew(node)
    pairs = {"The new certificates expire": plan.node_pairs[plan.nodes[0].name]}
    if plan.own_pair:
        pairs["Your own certificate expires"] = plan.own_pair
    for text, pair in pairs.items():
        click.echo(f"{text} on {certificates.validity(pair.certificate)[1]:%Y-%m-%d}.")
    _print_installs(directory, plan)


@cluster.command("replace-keys")
@_directory_argument
@click.option(
    "--from",
    "records",
    type=_FILE,
    multiple=True,
    help="Rebuild a lost directory from /etc/amqbroker/installed.json. Repeat it for each node.",
)
@click.option("--finish", is_flag=True, help="Drop the old CA, once all nodes have the new keys.")
@_certificate_options
def replace_keys(
    directory: Path, records: tuple[Path, ...], finish: bool, **own: Path | None
) -> None:
    """Replace the CAs, the certificates, the secret and ZooKeeper's password.

    Use it if the directory or a node's disk is lost, or was copied. Messages, definitions and users
    are kept. The cluster stops briefly while you install the bundles.
    """
    from amqbroker.deployment.setup.generation.directory import create
    from amqbroker.deployment.setup.generation.lost_directory import recover_plan
    from amqbroker.deployment.setup.installation.changes import read_record

    if finish:
        _finish_key_replacement(directory)
        return
    if records:
        remedy = "copy a node's /etc/amqbroker/installed.json again"
        plan = recover_plan([got.bundle for path in records if (got := read_record(path, remedy))])
        _use_own(plan, **own)
        create(directory, plan)
        if plan.users:
            click.echo(
                f"The passwords in {directory}/admin-password and {directory}/clients/login are "
                "new.\nThey work only once you have changed the users' passwords, as below.\n"
            )
    else:
        with _changing(directory) as plan:
            if plan.is_replacing_keys:
                _print_key_steps(directory, plan)
                raise SetupError(
                    "nothing was replaced, because the last replacement is unfinished: complete "
                    "the steps above. After --finish, this command generates other keys"
                )
            _use_own(plan, **own)
            plan.replace_keys()
    _print_key_steps(directory, plan)


def _finish_key_replacement(directory: Path) -> None:
    from amqbroker.deployment.setup.installation.peers import ask_all

    with _changing(directory) as plan:
        answers = ask_all(plan.nodes, plan.authority.certificate, plan.former_authorities)
        if stale := ", ".join(each.peer.name for each in answers if each.is_stale):
            raise SetupError(
                f"these nodes still have the old keys: {stale}. Install their bundles with "
                "--new-keys, and repeat this command"
            )
        plan.is_replacing_keys, plan.former_operator = False, None
    if unknown := ", ".join(each.peer.name for each in answers if not each.revision):
        click.echo(
            f"warning: cannot tell whether these nodes have the new keys: {unknown}", err=True
        )
    if not plan.own_pair:
        click.echo(f"Give the clients {directory}/clients/ca.pem again: it lacks the old CA now.")


def _print_key_steps(directory: Path, plan: Plan) -> None:
    from amqbroker.deployment.setup.generation.directory import OLD_KEYS

    path, ctl = shlex.quote(str(directory)), _ctl(directory)
    click.echo("THE OLD KEYS STAY VALID until every node has its new bundle.")
    if plan.former_operator:
        click.echo(f"Until then, use `{_ctl(directory / OLD_KEYS)}`.")
    if not plan.own_pair:
        click.echo(f"First give all clients {path}/clients/ca.pem, which has the old and new CA.")
    click.echo("Announce a stop, and try these commands with --dry-run.\n")
    _print_installs(directory, plan, option="--new-keys ")
    click.echo(f"\nThen give the operators their new folders in {path}/operators, and run:")
    click.echo(f"  amqbroker cluster replace-keys {path} --finish\n\nNot replaced:")
    password = f"{ctl} change_password USER"
    if len(plan.nodes) == 1:
        # A single broker restores its file's users at each start.
        password = "edit `users` in the broker's file; sudo amqbroker ctl reload"
    others = {
        "users' passwords": password,
        "encryption keys": f"put a new key first in the key file; amqbroker cluster update {path}",
        "passwords in links": f"{ctl} set_parameter ...",
        "secrets in your settings": f"edit them; amqbroker cluster update {path}",
    }
    if plan.own_pair:
        others["your own certificate"] = f"amqbroker cluster renew {path} --certificate FILE"
    if plan.external_zookeeper and plan.external_zookeeper.pair:
        renew = f"amqbroker cluster renew {path} --zookeeper-certificate FILE"
        others["ZooKeeper's certificate"] = renew
    for subject, command in others.items():
        click.echo(f"  {subject + ':':26}{command}")


@cluster.command("add-operator")
@_directory_argument
@click.argument("name")
def add_operator(directory: Path, name: str) -> None:
    """Give a person a certificate for `amqbroker ctl --remote`."""
    with _changing(directory) as plan:
        plan.add_operator(name)
    click.echo(f"Give {name} the directory {directory}/operators/{name}, for use with --remote.")
    _print_installs(directory, plan)


@cluster.command("revoke-operator")
@_directory_argument
@click.argument("name")
def revoke_operator(directory: Path, name: str) -> None:
    """Withdraw an operator's certificate."""
    with _changing(directory) as plan:
        plan.revoke_operator(name)
    click.echo(f"{name} KEEPS ACCESS until every node has its new bundle.")
    _print_installs(directory, plan)


def _changing(directory: Path) -> AbstractContextManager[Plan]:
    from amqbroker.deployment.setup.generation.directory import changing

    return changing(directory)


def _ctl(directory: Path) -> str:
    return f"amqbroker ctl --remote {shlex.quote(str(directory))}"


def _print_ports(plan: Plan) -> None:
    from amqbroker.deployment.setup.generation.plan import Ports

    ports = Ports()
    click.echo("Open these TCP ports:")
    click.echo(f"  to clients:     {ports.amqp} (AMQP), {ports.https} (web UI and HTTP API)")
    click.echo(f"  to operators:   {ports.control}")
    if len(plan.nodes) > 1:
        between = (plan.servers() or plan.nodes)[0].internal_ports()
        click.echo(f"  between nodes:  {', '.join(map(str, between))}")
    click.echo()
    if len({node.zone for node in plan.servers()}) == 2:
        click.echo("warning: only a cluster in three zones survives the loss of any zone", err=True)


def _print_installs(
    directory: Path,
    plan: Plan,
    new: Sequence[Node] = (),
    *,
    option: str = "",
    is_founding: bool = False,
) -> None:
    """Print the commands for all nodes, or only for the `new` ones if no other has changed."""
    from amqbroker.deployment.setup.generation.directory import bundle_path

    nodes = new if new and plan.required_revision < plan.revision else plan.nodes
    # A single broker comes last, so that it serves until the cluster can start. Otherwise a new
    # machine does, because the other ZooKeeper servers must know its host name.
    last = [plan.founder] if is_founding else [node.name for node in new]
    click.echo("Install the bundles, in this order:" if any(last) else "Install the bundles:")
    for node in sorted(nodes, key=lambda node: node.name in last):
        path = shlex.quote(str(bundle_path(directory, node)))
        click.echo(f"  ssh {node.host} sudo amqbroker cluster install {option}- < {path}")
