"""`licraft openapi`: print the OpenAPI specification of the HTTP API."""

import json

import click

from licraft.api.openapi.document import build_openapi_document
from licraft.api.openapi.version_30 import to_openapi_30


@click.command()
def openapi() -> None:
    """Print the OpenAPI 3.0 specification of the HTTP API.

    Code generators can use the specification to create clients in many languages. Every server also
    serves it, as OpenAPI 3.1, at /v1/openapi.json.

    \b
    licraft openapi > licraft.json
    """
    click.echo(json.dumps(to_openapi_30(build_openapi_document()), indent=2))
