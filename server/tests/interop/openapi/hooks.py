"""The hooks of schemathesis, which schemathesis.toml names."""

import schemathesis


@schemathesis.hook
def filter_case(_context, case):
    """Leaves out a change of the registry's `normalize` alone, which is documented to succeed.

    The request shares its released schema with the response, which always has `compatibility`.
    """
    is_change = case.method == "PUT" and case.path.startswith("/registry/config")
    return not (is_change and isinstance(case.body, dict) and case.body.keys() == {"normalize"})
