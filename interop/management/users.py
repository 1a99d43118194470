"""The web UI warns before it locks a user out, and shows all of a user's permissions."""

from collections.abc import Callable
from typing import Final

from interop.management.api import Api
from interop.management.browser import Page


def last_administrator(page: Page, api: Api) -> None:
    """The only administrator is warned of a misspelt tag, and of deleting the account."""
    page.show("users/guest")
    page.press("Edit user")
    page.fill(Tags="adminstrator")
    page.press("Save")
    page.see('The tag "adminstrator" grants nothing.', ".plan")
    page.see("No administrator with a password would remain.", ".plan")
    page.press("Cancel")
    page.press("Delete")
    page.see("You would no longer be able to log in.", ".plan")
    page.press("Cancel")
    assert api.ask("GET", "users/guest").document["tags"] == ["administrator"]


def unusable_account(page: Page, api: Api) -> None:
    """A new user's name and tags are checked for what would prevent a login."""
    page.show("users")
    page.press("Add user")
    page.fill(Username="a:b", Password="secret", Tags="Management, management monitoring")
    page.press("Add user")
    for text in ("has a colon", '"Management" grants', '"management monitoring" grants'):
        page.see(text, ".plan")
    page.press("Cancel")
    assert api.ask("GET", "users/a:b").status == 404


def own_password(page: Page, api: Api) -> None:
    """Users who change their own password stay logged in."""
    api.put("users/boss", {"password": "one", "tags": "administrator"})
    page.press("Log out")
    page.log_in("boss", "one")
    page.see("boss", "#user")
    page.show("users/boss")
    page.press("Edit user")
    page.fill(New_password="two")
    page.press("Save")
    page.see("User saved.")
    page.open("Virtual hosts")
    page.press("Log out")
    page.log_in()
    page.see("guest", "#user")
    api.ask("DELETE", "users/boss")


def topic_permissions(page: Page, api: Api) -> None:
    """Topic permissions are listed, added and revoked one exchange at a time."""
    api.put("users/topical", {"password": "secret", "tags": ""})
    api.put("topic-permissions/%2F/topical", {"exchange": "first", "write": "^own", "read": ""})
    page.show("users/topical")
    page.see("^own", "[aria-label='Topic permissions']")
    page.press("Add topic permissions")
    page.fill(Exchange="second")
    page.press("Save")
    page.see("second", "td")
    page.press("Revoke")
    page.confirm('for "first"?', "Revoke")
    page.see("Permissions revoked.")
    (left,) = api.ask("GET", "users/topical/topic-permissions").document
    assert left["exchange"] == "second"
    api.ask("DELETE", "users/topical")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    last_administrator,
    unusable_account,
    own_password,
    topic_permissions,
)
