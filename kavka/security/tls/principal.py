"""Maps client certificates to principals, like Kafka's ``SslPrincipalMapper`` (KIP-371).

ACLs refer to users by distinguished name, so the name must match the RFC 2253 output of Java's
``X500Principal.getName()`` exactly.
"""

import re
from typing import Final

from kavka.config.option import ConfigError
from kavka.security.tls import der, names

_KEY: Final = "ssl.principal.mapping.rules"

# UTF8, Printable, Teletex, IA5, General, Universal, BMPString: Java prints these as text and
# decodes all of them as UTF-8. It prints other types as hexadecimal DER.
_TEXTS: Final = frozenset((0x0C, 0x13, 0x14, 0x16, 0x1B, 0x1C, 0x1E))
_ALSO_ESCAPED: Final = "=#"


class PrincipalMappingError(Exception):
    """A certificate cannot be mapped to a principal."""


def distinguished_name(certificate: bytes) -> str:
    """Return the subject of a DER certificate. Raises DerError if it is malformed."""
    return names.joined(der.subject(certificate), _as_in_java)


def _as_in_java(attribute: names.Attribute) -> str:
    keyword = names.KEYWORDS.get(attribute.oid)
    if keyword is None or attribute.tag not in _TEXTS:
        return f"{keyword or attribute.oid}=#{attribute.encoded.hex()}"
    return f"{keyword}={names.escaped(attribute.value.decode('utf-8', 'replace'), _ALSO_ESCAPED)}"


# -- rules -------------------------------------------------------------------------------------

_RULE: Final = r"(DEFAULT)|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?)"
_NEXT: Final = re.compile(rf"\s*(?:{_RULE})\s*(?:,\s*|$)")
_JAVA_NAMED_GROUP: Final = re.compile(r"\(\?<([A-Za-z])")
_REFERENCE: Final = re.compile(r"\\(.)|\$(?:\{(\w+)\}|(\d+))")


class _Rule:
    __slots__ = ("case", "pattern", "replacement")

    def __init__(self, pattern: str, replacement: str, case: str) -> None:
        # Translate Java's (?<name>...) groups; the rest of the usual syntax is the same.
        self.pattern = re.compile(_JAVA_NAMED_GROUP.sub(r"(?P<\1", pattern))
        self.replacement = replacement
        self.case = case
        self._expand(None)

    def apply(self, name: str) -> str | None:
        match = self.pattern.fullmatch(name)
        if match is None:
            return None
        result = self._expand(match)
        if self.case == "L":
            return result.lower()
        return result.upper() if self.case == "U" else result

    def _expand(self, match: "re.Match[str] | None") -> str:
        """Return the rule's replacement text, with references such as ``$1`` filled from ``match``.

        If ``match`` is None, the call only checks that the references are valid.
        """

        def reference(found: "re.Match[str]") -> str:
            literal, named, digits = found.groups()
            if literal is not None:
                return str(literal)
            if named is not None:
                if named not in self.pattern.groupindex:
                    raise ConfigError(
                        _KEY, f"a rule of {_KEY} refers to an unknown regex group {named}"
                    )
                return "" if match is None else match[named] or ""
            number, used = int(digits[0]), 1
            while used < len(digits) and int(digits[: used + 1]) <= self.pattern.groups:
                used += 1
                number = int(digits[:used])
            if number > self.pattern.groups:
                # Kafka treats a reference to a missing group as literal text.
                return f"${digits}"
            return "" if match is None else (match[number] or "") + digits[used:]

        return _REFERENCE.sub(reference, self.replacement)


class PrincipalRules:
    """A listener's ``ssl.principal.mapping.rules``. The first matching rule wins."""

    def __init__(self, text: str) -> None:
        """Parse the rules. Raises ConfigError if they are malformed."""
        self._rules: list[_Rule | None] = []  # None is DEFAULT
        pos, text = 0, text.strip()
        while pos < len(text):
            found = _NEXT.match(text, pos)
            if found is None:
                raise ConfigError(
                    _KEY,
                    f"{_KEY} is malformed at `{text[pos:]}`: expected a comma-separated list of "
                    "DEFAULT and "
                    "RULE:pattern/replacement/[LU]",
                )
            default, pattern, replacement, case = found.groups()
            try:
                self._rules.append(None if default else _Rule(pattern, replacement, case))
            except re.error as error:
                raise ConfigError(
                    _KEY, f"the pattern `{pattern}` of {_KEY} is malformed: {error}"
                ) from None
            pos = found.end()
        if not self._rules:
            self._rules.append(None)

    def user(self, distinguished: str) -> str | None:
        """Return the user name for a distinguished name, or None if no rule matches."""
        for rule in self._rules:
            result = distinguished if rule is None else rule.apply(distinguished)
            if result is not None:
                return result
        return None
