"""Every item of a released interface still exists, unchanged."""

import pytest
from drivers import LANGUAGES
from interfaces import RELEASED, SCHEMAS, SDKS, describe


@pytest.mark.smoke
@pytest.mark.parametrize("name", [*(sdk for sdk in SDKS if sdk in LANGUAGES), *SCHEMAS])
def test_released_interface_is_kept(name):
    current = describe(name)
    records = sorted(RELEASED.glob(f"*/{name}.txt"))
    assert records
    for record in records:
        lost = [line for line in record.read_text().splitlines() if line not in current]
        assert not lost, "\n".join([f"removed or changed since {record.parent.name}:", *lost])
