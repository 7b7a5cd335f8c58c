"""Assemble the web UI's HTML document from the files in `static/`.

The script is written as ES modules, and served inline. The page therefore loads with one request, and the content
security policy can allow the script by its hash. Modules use only `import { a, b } from "./NAME.js";`,
`export function` and `export const`.
"""

import base64
import hashlib
import re
from collections.abc import Mapping
from functools import lru_cache
from graphlib import TopologicalSorter
from pathlib import Path

STATIC = Path(__file__).with_name("static")
_IMPORT = re.compile(r'^import (\{[^}]*\}) from "\./(\w+)\.js";$', re.MULTILINE)
_EXPORT = re.compile(r"^export ((?:async )?function|const) (\w+)", re.MULTILINE)


@lru_cache(maxsize=1)
def build_html_and_csp() -> tuple[str, str]:
    """Return the HTML document, and the content security policy that allows only its own script and style."""
    script = bundle_es_modules({path.stem: path.read_text(encoding="utf-8") for path in sorted(STATIC.glob("*.js"))})
    style = (STATIC / "page.css").read_text(encoding="utf-8")
    html = (STATIC / "page.html").read_text(encoding="utf-8").replace("/*style*/", style).replace("/*script*/", script)
    hashes = {
        kind: base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
        for kind, text in (("style", style), ("script", script))
    }
    return html, "; ".join(
        [
            "default-src 'none'",
            "connect-src 'self'",
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
            *(f"{kind}-src 'sha256-{digest}'" for kind, digest in hashes.items()),
        ]
    )


def bundle_es_modules(modules: Mapping[str, str]) -> str:
    """Join ES modules into one script, in which each module has its own scope and runs after its imports."""
    imports = {name: [imported for _, imported in _IMPORT.findall(source)] for name, source in modules.items()}
    parts = ['"use strict";']
    for name in TopologicalSorter(imports).static_order():
        exported = ", ".join(symbol for _, symbol in _EXPORT.findall(modules[name]))
        body = _EXPORT.sub(r"\1 \2", _IMPORT.sub(r"const \1 = $\2;", modules[name]))
        parts.append(f"const ${name} = (() => {{\n{body}return {{ {exported} }};\n}})();")
    return "\n".join(parts)
