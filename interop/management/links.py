"""The web UI creates, shows and controls shovels and federation upstreams."""

from collections.abc import Callable
from typing import Final

from interop.management.api import Api
from interop.management.browser import Page
from interop.management.states import publish
from tests.support.polling import wait_until

SHOVELS: Final = "[aria-label=Shovels]"
UPSTREAMS: Final = "[aria-label=Upstreams]"


def shovel(page: Page, api: Api) -> None:
    """Add a shovel, watch it move a message, then pause, edit, restart and delete it."""
    page.open("Links")
    page.see("No shovels.")
    page.press("Add shovel")
    page.fill(Name="mover", Source_queue="from", Destination_queue="to", Destination_URI="http://x")
    page.press("Save")
    page.see("URI", "dialog .error")
    page.fill(Destination_URI="amqp://")
    page.press("Save")
    page.see("Shovel mover saved.")
    page.refresh()
    page.see("Running", SHOVELS)
    publish(api, "from", "moved")
    page.refresh()
    page.see("1 total", SHOVELS)
    page.press("Pause")
    page.see("Paused", SHOVELS)
    assert "total" not in page.text(SHOVELS)
    resource = "parameters/shovel/%2F/mover"
    value = {**api.ask("GET", resource).document["value"], "src-consumer-args": {"x-priority": 1}}
    api.put(resource, {"value": value})
    page.press("Edit")
    page.fill(Destination_queue="elsewhere", Messages_in_flight="10")
    page.press("Save")
    page.see("elsewhere", SHOVELS)
    changes = {"dest-queue": "elsewhere", "src-prefetch-count": 10}
    assert api.ask("GET", resource).document["value"] == {**value, **changes}
    page.press("Resume")
    page.press("Restart")
    page.see("Link restarted.")
    page.press("Delete")
    page.confirm('Delete the shovel "mover"?', "Delete")
    page.see("No shovels.")


def shovel_from_an_exchange(page: Page, api: Api) -> None:
    """Waiting messages outlast an edit, a restart and a pause, and the deletion names them."""
    full = {"x-max-length": 0, "x-overflow": "reject-publish"}
    api.put("queues/%2F/refusing", {"durable": True, "arguments": full})
    page.show("links")
    page.press("Add shovel")
    page.fill(Name="copier", Or_source_exchange="amq.fanout")
    page.fill(Destination_URI="amqp://", Destination_queue="refusing")
    page.press("Save")
    page.see("Shovel copier saved.")
    wait_until(lambda: api.ask("GET", "links").document[0]["state"] == "running", "it runs")

    def publish_events(count: int) -> None:
        message = {"properties": {}, "routing_key": "", "payload": "m"}
        for _ in range(count):
            body = {**message, "payload_encoding": "string"}
            assert api.ask("POST", "exchanges/%2F/amq.fanout/publish", body).document["routed"]

    publish_events(8)
    page.press("Restart")
    page.see("Link restarted.")
    page.press("Pause")
    page.see("Paused", SHOVELS)
    publish_events(10)
    page.press("Delete")
    page.see("with the messages that it has not moved", "dialog")
    page.press("Cancel")
    page.press("Edit")
    page.fill(Destination_queue="copies")
    page.press("Save")
    page.see("copies", SHOVELS)
    api.put("queues/%2F/copies", {"durable": True})
    page.press("Resume")
    wait_until(lambda: api.ready("copies") == 18, "all messages have arrived")
    page.press("Delete")
    page.confirm('Delete the shovel "copier"?', "Delete")
    page.see("No shovels.")
    assert not any(each["name"].startswith("shovel.") for each in api.ask("GET", "queues").document)


def copied_shovel(page: Page, api: Api) -> None:
    """The copy of a shovel in another virtual host resumes only after a question."""
    api.put("vhosts/copy", {})
    api.fill("originals", 20)
    value = {"src-uri": "amqp://", "src-queue": "originals"}
    value |= {"dest-uri": "amqp:///copy", "dest-queue": "taken"}
    parameter = {"vhost": "/", "component": "shovel", "name": "twin", "value": value}
    api.ask("POST", "definitions/copy", {"parameters": [parameter]})
    page.show("links?vhost=copy")
    page.see("Paused", SHOVELS)
    page.press("Resume")
    page.see("from the virtual host /, not from copy", "dialog")
    page.press("Cancel")
    assert api.ask("GET", "links/copy").document[0]["state"] == "paused"
    page.press("Resume")
    page.confirm('Resume the shovel "twin"?', "Resume")
    wait_until(lambda: api.ready("originals") == 0, "the shovel runs")
    page.show("links")
    api.ask("DELETE", "vhosts/copy")


def failed_federation_link(page: Page, api: Api) -> None:
    """An upstream that refuses the login shows the reason, here and in the overview."""
    listeners = api.ask("GET", "overview").document["listeners"]
    port = next(each["port"] for each in listeners if each["protocol"] == "amqp")
    page.open("Links")
    page.press("Add upstream")
    page.fill(Name="east", URI=f"amqp://nobody:s3cret@127.0.0.1:{port}")
    page.press("Save")
    page.see("Unused", UPSTREAMS)
    policy = {"pattern": "^amq.fanout$", "definition": {"federation-upstream": "east"}}
    api.put("policies/%2F/federate", policy)
    page.refresh()
    page.see("ACCESS_REFUSED", "[aria-label='Federation links']")
    assert "s3cret" not in page.browser.page_source
    page.open("Overview")
    page.see("has failed", ".findings")
    page.open("Links")
    page.press("Delete")
    page.confirm('Delete the upstream "east"?', "Delete")
    page.see("No federation links.")
    api.ask("DELETE", "policies/%2F/federate")


def own_virtual_host(page: Page, api: Api) -> None:
    """In the form, `amqp://` is the shovel's virtual host. A stored one is shown as `/`."""
    api.put("vhosts/team", {})
    api.fill("jobs", 3)
    api.fill("jobs", 2, "team")
    page.show("links?vhost=team")
    page.press("Add shovel")
    page.fill(Name="own", Source_queue="jobs", Destination_URI="amqp://", Destination_queue="jobs")
    page.press("Save")
    page.see("to the same queue", ".error")
    page.fill(Destination_queue="done")
    page.press("Save")
    page.see("jobs\nLocal, virtual host team", SHOVELS)
    wait_until(lambda: api.ready("jobs", "team") == 0, "the shovel has emptied its source")
    assert (api.ready("jobs"), api.ready("done", "team")) == (3, 2)
    resource = "parameters/shovel/team/own"
    value = {
        "src-uri": "amqp://",
        "src-queue": "idle",
        "dest-uri": "amqp:///team",
        "dest-queue": "done",
    }
    api.put(resource, {"value": value})
    page.refresh()
    page.see("idle\nLocal, virtual host /", SHOVELS)
    page.press("Edit")
    assert page.field("Source URI").get_attribute("value") == "amqp:///%2F"
    page.press("Save")
    page.see("Shovel own saved.")
    page.wait("!document.querySelector('dialog').open")
    assert api.ask("GET", resource).document["value"] == value
    page.show("links")
    api.ask("DELETE", "vhosts/team")


def missing_destination(page: Page, api: Api) -> None:
    """Without a destination queue the form warns, and messages wait for the source's namesake."""
    api.put("vhosts/far", {})
    api.fill("waiting", 5)
    page.show("links")
    page.press("Add shovel")
    page.fill(Name="blind", Source_queue="waiting", Destination_URI="amqp:///far")
    page.save("is discarded if")
    page.see("Shovel blind saved.")
    wait_until(lambda: api.ask("GET", "links").document[0]["reason"], "the shovel waits")
    api.ask("DELETE", "parameters/shovel/%2F/blind")
    wait_until(lambda: api.ready("waiting") == 5, "the messages are in the source")
    api.ask("DELETE", "vhosts/far")


def hidden_password(page: Page, api: Api) -> None:
    """The page never gets a link's password, saving keeps it, and the next user sees no dialog."""
    resource, uri = (
        "parameters/federation-upstream/%2F/west",
        f"amqp://ann:s3cret@127.0.0.1:{api.port}",
    )
    api.put(resource, {"value": {"uri": uri}})
    api.put("users/tuner", {"password": "one", "tags": "policymaker"})
    api.put("permissions/%2F/tuner", dict.fromkeys(("configure", "write", "read"), ".*"))
    page.show("links")
    page.refresh()
    page.press("Edit")
    assert page.field("URI").get_attribute("value") == uri.replace("s3cret", "***")
    page.fill(Maximum_hops="2")
    page.press("Save")
    page.see("Upstream west saved.")
    page.press("Log out")
    page.log_in("tuner", "one")
    page.press("Edit")
    page.fill(Messages_in_flight="7")
    page.press("Save")
    page.wait("!document.querySelector('dialog').open")
    wanted = {"uri": uri, "max-hops": 2, "prefetch-count": 7}
    assert api.ask("GET", resource).document["value"] == wanted
    page.press("Edit")
    page.fill(Upstream_queue="payroll")
    page.press("Save")
    page.see("its passwords are another user's", ".error")
    api.ask("DELETE", "users/tuner")
    page.refresh()
    page.log_in()
    page.see("west", UPSTREAMS)
    assert page.evaluate("document.querySelector('dialog').childElementCount") == 0
    api.ask("DELETE", resource)


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    shovel,
    shovel_from_an_exchange,
    copied_shovel,
    failed_federation_link,
    own_virtual_host,
    missing_destination,
    hidden_password,
)
