"""Parsing file uploads from multipart forms."""

from base64 import b64decode

import pytest

from amqbroker.api.forms import authorization_from_form, extract_file
from amqbroker.api.http import ApiError

KIND = 'multipart/form-data; boundary="--x"'
FORM = (
    b'----x\r\nContent-Disposition: form-data; name="other"; filename="file"\r\n\r\nno\r\n'
    b'----x\r\nContent-Disposition: form-data; name="file"; filename="d.json"\r\n'
    b'Content-Type: application/json\r\n\r\n{"vhosts":\r\n\r\n[]}\r\n----x--\r\n'
)


def test_an_uploaded_file_is_extracted_unchanged():
    assert extract_file(FORM, KIND) == b'{"vhosts":\r\n\r\n[]}'


@pytest.mark.parametrize(
    ("body", "kind"),
    [
        (b"", KIND),
        (b"{}", KIND),
        (FORM, "multipart/form-data"),
        (FORM, "multipart/form-data; boundary=y"),
        (FORM.replace(b'name="file"; ', b""), KIND),
    ],
)
def test_a_form_without_a_file_is_refused(body, kind):
    with pytest.raises(ApiError, match="the form has no field 'file'"):
        extract_file(body, kind)


def test_definitions_can_be_uploaded_as_a_multipart_form(api):
    form = FORM.replace(b"[]", b'[{"name": "from-a-form"}]')
    assert api.ask("POST", "definitions", form, Content_Type=KIND) == (204, None)
    assert api.get("vhosts/from-a-form")["name"] == "from-a-form"


def test_a_login_form_may_have_accents():
    header = authorization_from_form(b"username=j%C3%BCrg&password=gr%C3%B6\xc3\x9fe+1")
    assert b64decode(header.split()[1]).decode() == "jürg:größe 1"
