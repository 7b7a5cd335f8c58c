"""Write the OpenAPI 3.1 document from the table of operations, so that the document always matches the API."""

import re
from collections.abc import Iterable

from weave import __version__
from weave.api.server.operations import MAX_WAIT_S, PATH_PARAMETERS, ArgumentSpec, ArgumentType, Operation

_BRACES = re.compile(r"{(\w+)}")
_ERROR = {"$ref": "#/components/schemas/Error"}


def build_openapi_document(operations: Iterable[Operation]) -> dict[str, object]:
    """Return the OpenAPI document."""
    paths: dict[str, dict[str, object]] = {}
    for operation in operations:
        paths.setdefault(operation.path, {})[operation.method.lower()] = _describe_operation(operation)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "weave router",
            "version": __version__,
            "description": "Control API of a router, on a unix socket. Accept application/json to get JSON instead "
            "of text. The fields of a body may also be given in the query. "
            "A duration is a number of seconds, or a string such as 30s, 5m, 1h or 3d.",
        },
        "paths": paths,
        "components": {
            "schemas": {
                "Error": {
                    "type": "object",
                    "required": ["error", "reason"],
                    "properties": {
                        "error": {"type": "string", "description": "What went wrong and what to do."},
                        "option": {
                            "type": "string",
                            "description": "The router option that the error advises to change.",
                        },
                        "reason": {
                            "type": "string",
                            "description": "refused, not-found, off, conflict, not-ready, "
                            "environment, peer, deadline, busy, too-large, method or internal.",
                        },
                    },
                }
            }
        },
    }


def _describe_operation(operation: Operation) -> dict[str, object]:
    is_query = operation.takes_raw_body or not operation.has_body
    in_query = [_query_parameter(field) for field in operation.all_argument_specs] if is_query else []
    described: dict[str, object] = {
        "operationId": _operation_id(operation),
        "summary": operation.summary,
        "tags": [operation.openapi_tag],
        "parameters": [_path_parameter(name) for name in _BRACES.findall(operation.path)] + in_query,
        "responses": _describe_responses(operation),
    }
    if operation.has_body and (operation.all_argument_specs or operation.takes_raw_body):
        described["requestBody"] = _describe_request_body(operation)
    return described


def _operation_id(operation: Operation) -> str:
    words = re.findall(r"\w+", operation.path.replace("-", "_"))
    return "_".join([operation.method.lower(), *words])


def _path_parameter(name: str) -> dict[str, object]:
    description, example = PATH_PARAMETERS[name]
    return {
        "name": name,
        "in": "path",
        "required": True,
        "description": description,
        "example": example,
        "schema": {"type": "string"},
    }


def _query_parameter(field: ArgumentSpec) -> dict[str, object]:
    return {
        "name": field.name,
        "in": "query",
        "required": field.required,
        "description": field.description,
        "schema": _field_schema(field),
    }


def _field_schema(field: ArgumentSpec) -> dict[str, object]:
    match field.type:
        case ArgumentType.TEXT:
            kind: dict[str, object] = {"type": "string"}
        case ArgumentType.FLAG:
            kind = {"type": "boolean"}
        case ArgumentType.NUMBER:
            kind = {"type": "integer", "minimum": field.minimum, "maximum": field.maximum}
        case ArgumentType.DURATION:
            kind = {"type": ["integer", "string"], "minimum": field.minimum, "maximum": field.maximum}
        case ArgumentType.TEXTS:
            kind = {"type": "array", "items": {"type": "string"}}
    example = list(field.example) if isinstance(field.example, tuple) else field.example
    return {**kind, "description": field.description, "examples": [example]}


def _describe_request_body(operation: Operation) -> dict[str, object]:
    if operation.takes_raw_body:
        return {"required": True, "content": {"application/octet-stream": {"schema": {"type": "string"}}}}
    required = [field.name for field in operation.all_argument_specs if field.required]
    schema = {
        "type": "object",
        "additionalProperties": False,
        "properties": {field.name: _field_schema(field) for field in operation.all_argument_specs},
        **({"required": required} if required else {}),
    }
    kinds = ("application/json", "application/x-www-form-urlencoded")
    return {"required": bool(required), "content": {kind: {"schema": schema} for kind in kinds}}


def _describe_responses(operation: Operation) -> dict[str, object]:
    longer = f", or the `timeout` given, up to {MAX_WAIT_S} s" if operation.may_wait_for_peers else ""
    refusals = {
        "400": "The request is invalid.",
        "503": "The router, the host or its peers cannot do it now.",
        "504": f"Not done within {operation.timeout_s:g} s{longer}.",
    }
    if "{" in operation.path or operation.openapi_tag in ("addresses", "names"):
        refusals["404"] = "It does not exist on this host, or the service is off."
    success = "204" if operation.response_description.startswith("nothing") else "200"
    answer = operation.response_description[0].upper() + operation.response_description[1:] + "."
    return {
        success: {"description": answer},
        **{
            code: {"description": words, "content": {"application/json": {"schema": _ERROR}}}
            for code, words in sorted(refusals.items())
        },
    }
