"""Seeded random cases: a request, then retries that are equal, spelled differently or changed."""

from __future__ import annotations

import gzip
import json
import re
from random import Random
from typing import Any

from .messages import FORM, JSON, KEY, Request, Script
from .scenarios import IDENTITY_HEADERS

#: Profiles whose answers don't depend on timing, by weight.
PROFILES = ["default"] * 8 + ["tuned", "user", "resend"] * 2
PROFILES += "readable shared tenant named renamed small retry kept field parts window github webhook".split()
SEGMENTS = """orders Orders customers cus_Ab1 pay 7 007 +7 -0 7.0 1_0 v1.json a%20b %20a a+b@c:d a%2540 %C3%89 %c3%a9
    %6F a;v=1 ~a!$&'()*,= 0123456789ABCDEF0123456789abcdef 01234567-89ab-cdef-0123-456789abcdef a%3Fb%23""".split()
SEGMENTS += ["a%3Bb", "X" * 121, "%E6%97%A5" * 15]
ODD_SEGMENTS = ["", ".", "..", "%2e%2E", "a%2Fb", "a%5Cb", "a\\b", "%FF", "%", "%zz", "%00", "{a}|", "..;x"]
FIELDS = (
    """a=1 a=2 b= b c=x+y c=x%20y %61=1 r[][x]=1 r[][y]=2 r%5B%5D=3 r[k]=4 q=%C3%A9 q=%FF api_key=k1 token=t1
    user_id=7 =v a==b a=1;b=2 %F0%9F%98%80=1 %EF%BD%9E=1 p=100% q='x'""".split()
    + [""]
)
SCALARS = r"""1 1.0 10e-1 -0 0.1 1e21 1E+2 1e-7 1e400 9007199254740993 0.10000000000000001 true null "" "a" "\u0061" "é"
    "😀" "\ud83d\ude00" "\n\u001f\u007f" "</>&\u2028" "\/" """.split()
NAMES = r'"a" "b" "A" "" "10" "9" "é" "😀" "～" "__proto__" "sent_at" "meta" "trace" "\u0061"'.split()
BAD_JSON = [b'{"a":', b"[1,]", b"01", b"NaN", b'"\\ud800"', b'"\xff"', b"{} {}", b" ", b'"\t"', b"[" * 200 + b"]" * 200]
HEADERS = """X-Session X-Project X-App-Id X-Login X-On-Behalf-Of X-Jwt-Assertion X-CSRF-Token X-Request-Id User-Agent
    X-Signature-Key Traceparent X-Color X-Currency X-Badge Upload-Offset Content-Range SOAPAction X-Amz-Target
    X-Method-Override Semel-Fence Semel-Downstream-Key Semel-Claim Connect-Protocol-Version""".split()
VALUES = ["a", "b", "A", "1", "a, b", "a,b", "a  b", '"a"', "", "\xe9", "\xc3\xa9"]
COOKIES = ["s=1", "s=2", "t=a=b", "_ga=1", "_ga_X=2", "theme=dark", "flag", 'q="a b"', "S=1", "u = 1", "", "v=a,b"]
KEYS = [f'"{KEY}"', f'"{KEY} a,b\\"c"', f'"{KEY}";v=1', f"{KEY} a", f"{KEY},a", f"{KEY};a", f'"{KEY}', f"{KEY}\xe9"]
KEYS += [f'{KEY}"a', f'"{KEY}\\n"', KEY + "k" * 218, KEY + "k" * 219, "", '""']
USERS = ["42", "042", "user-7", "User-7", "auth0|a b", "ab" * 32, "p" * 128]
STATUSES = [202, 204, 301, 302, 303, 307, 307, 308, 400, 401, 402, 403, 404, 408, 409, 410, 421, 422, 423, 425, 429]
STATUSES += [500, 500, 501, 502, 503, 504, 520]
RESPONSE_HEADERS = [
    ("etag", '"v1"'),
    ("link", "</a>; rel=next"),
    ("link", "</b>; rel=prev"),
    ("cache-control", "no-store"),
    ("content-language", "de"),
    ("content-disposition", 'attachment; filename="a.txt"'),
    ("content-security-policy", "default-src 'none'"),
    ("hx-redirect", "/done"),
    ("x-inertia", "true"),
    ("upload-offset", "7"),
    ("retry-after", "120"),
    ("set-cookie", "s=1"),
    ("www-authenticate", "Bearer"),
    ("x-order", "7"),
    ("x-should-retry", "true"),
    ("stripe-should-retry", "false"),
]


class Generator(Random):
    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def some(self, items: list[Any], most: int) -> list[Any]:
        return self.sample(items, self.randint(0, most))

    def shuffled(self, text: str, separator: str) -> str:
        pieces = text.split(separator)
        return separator.join(self.sample(pieces, len(pieces)))

    def case(self) -> tuple[str, list[Request]]:
        """At most four requests, because the store delays a fifth attempt."""
        profile = self.choice(PROFILES)
        first = self.request(profile)
        retries = [first, self.respell(first), self.change(first, profile)]
        self.shuffle(retries)
        return profile, [one.but(script=self.script(one, number)) for number, one in enumerate([first, *retries])]

    def request(self, profile: str) -> Request:
        segments = [self.choice(ODD_SEGMENTS if self.chance(0.06) else SEGMENTS) for _ in range(self.randint(0, 3))]
        query = self.some(FIELDS, 3) if self.chance(0.3) else []
        query += {"window": [f"ref={KEY}"], "parts": ["line=1"]}.get(profile, [])
        target = "/" + "/".join(segments) + ("?" + "&".join(query) if query else "")
        method = self.choice(["PATCH", "PATCH", "PUT", "DELETE"]) if self.chance(0.15) else "POST"
        request = self.with_caller(self.with_body(Request(target, method), profile), profile)
        for _ in range(self.randint(0, 3)):
            request = self.with_header(request)
        return self.with_key(request) if self.chance(0.1) else request

    def with_caller(self, request: Request, profile: str) -> Request:
        if profile in ("user", "readable", "kept"):
            return request.header("X-User", self.choice(USERS))
        if profile == "github":
            request = request.header("X-GitHub-Delivery", KEY)
        name = {"tenant": "X-Shop", "parts": "X-Batch", "github": "X-GitHub-Hook-ID"}.get(profile)
        return request.header(name, self.choice(["north", "south"])) if name else request

    def with_key(self, request: Request) -> Request:
        lines = self.choice([[], [KEY, KEY], [KEY], *([key] for key in KEYS)])
        return request.header("X-Request-Key" if self.chance(0.2) else "Idempotency-Key", *lines)

    def with_header(self, request: Request) -> Request:
        if self.chance(0.15):
            return request.header("Cookie", self.choice(["; ", ";"]).join(self.some(COOKIES, 4)).strip())
        if self.chance(0.25):
            name, values = self.choice([
                ("Origin", ["https://a.test", "https://b.test"]),
                ("Host", ["other.test", "SHOP.test", "shop.test:8443"]),
                ("Accept-Encoding", ["gzip", "br, GZIP;q=0.5", "gzip;q=0", "*", "identity"]),
                ("Authorization", ["Basic YTpi", "Basic YTpj", "basic Yjpi"]),
            ])  # fmt: skip
            return request.header(name, self.choice(values))
        name = self.choice(self.choice([IDENTITY_HEADERS, HEADERS]))
        return request.header(name, *self.choices(VALUES, k=2 if self.chance(0.05) else 1))

    def json_text(self, depth: int) -> str:
        if depth == 0 or self.chance(0.2):
            return self.choice(SCALARS)
        if self.chance(0.3):
            return "[" + ",".join(self.json_text(depth - 1) for _ in range(self.randint(0, 3))) + "]"
        return "{" + ",".join(f"{name}:{self.json_text(depth - 1)}" for name in self.some(NAMES, 4)) + "}"

    def multipart(self, profile: str) -> str:
        parts = [
            'name="a"\r\n\r\n1',
            'name="a"\r\n\r\n2',
            "name=b\r\n\r\n",
            'name="é;\\""\r\n\r\nx\r\n--y',
            'name="f"; filename="a.bin"\r\nContent-Type: image/png\r\n\r\n\x00scan',
            "name=\"g\"; filename*=UTF-8''a%20b\r\nContent-Transfer-Encoding: binary\r\n\r\nscan",
            f'name="j"\r\ncontent-type: application/json\r\n\r\n{self.json_text(1)}',
            'name="x"\r\nX-Other: 1\r\n\r\n1',
        ]
        parts = self.some(parts, 3) + [f'name="ref"\r\n\r\n{KEY}'] * (profile == "parts")
        text = "".join(f"--BOUND\r\nContent-Disposition: form-data; {part}\r\n" for part in parts)
        return self.choice(["", "", "preamble\r\n"]) + text + self.choice(["--BOUND--\r\n"] * 4 + ["--BOUND--", ""])

    def with_body(self, request: Request, profile: str) -> Request:
        kind = self.choice(["form", "multipart"] + ([] if profile == "parts" else ["json"] * 4 + ["raw"]))
        types = [JSON, JSON, "Application/JSON; charset=utf-8", "application/merge-patch+json"]
        if profile in ("field", "webhook") and self.chance(0.9):
            ref = self.choice([f'"{KEY}"'] * 12 + ["null", '""', "{}", f'"{KEY}é"', f'"{KEY}","ref":"{KEY}b"'])
            body = f'{{"ref":{ref},"data":{self.json_text(1)}}}'.encode()
        elif kind == "json":
            body = self.choice(BAD_JSON) if self.chance(0.1) else self.json_text(3).encode()
        elif kind == "form":
            types = [FORM, f"{FORM}; charset=UTF-8"]
            body = "&".join(self.some(FIELDS, 5) + [f"ref={KEY}"] * (profile == "parts")).encode()
        elif kind == "multipart":
            types = [
                f"multipart/{end}"
                for end in ("form-data; boundary=BOUND", 'form-data;boundary="BOUND"', "mixed; boundary=BOUND")
            ]
            body = self.multipart(profile).encode()
        else:
            types, body = (
                ["text/plain", "application/octet-stream", JSON, ""],
                self.randbytes(self.choice([0, 9, 3000])),
            )
        request = request.but(body=body).header("Content-Type", *filter(None, [self.choice(types)]))
        if self.chance(0.04):
            return request.header("Content-Encoding", self.choice(["gzip", "identity", "Unknown"]))
        return self.with_framing(request) if self.chance(0.15) else request

    def with_framing(self, request: Request) -> Request:
        codings = self.choice([(), ("gzip",), ("deflate",), ("deflate", "gzip"), ("gzip",) * 3])
        return request.but(codings=codings, chunked=self.chance(0.4))

    def respell(self, request: Request) -> Request:
        """Usually the same request to the contract."""
        path, mark, query = request.target.partition("?")
        media, body = "".join(request.values("Content-Type")), request.body
        if self.chance(0.3):
            path = re.sub("[o-z]", lambda letter: f"%{ord(letter[0]):02x}", path, count=1)
        if "json" in media.lower():
            body = self.choice([b"", b"\n", b"\xef\xbb\xbf"]) + body.replace(b":1,", b": 1.00 ,").replace(
                b'"b"', b'"\\u0062"'
            )
        elif media.startswith(FORM):
            body = self.shuffled(body.decode(), "&").replace("+", "%20").encode()
        elif "BOUND" in media:
            request, body = (
                request.header("Content-Type", media.replace("BOUND", "b-2")),
                body.replace(b"BOUND", b"b-2"),
            )
        request = request.header("Cookie", *(self.shuffled(line, "; ").strip() for line in request.values("Cookie")))
        headers = tuple((name.lower() if self.chance(0.3) else name, value) for name, value in request.headers)
        request = request.but(target=path + mark + self.shuffled(query, "&"), body=body, headers=headers)
        return self.with_framing(request) if self.chance(0.3) else request

    def change(self, request: Request, profile: str) -> Request:
        """Usually another request or another caller."""
        path, mark, query = request.target.partition("?")
        spelling = self.choice([path + "/", path.swapcase(), path + ".json", path + ";v=2", "/." + path, path + "/8"])
        present = [name for name, _ in request.headers if name in IDENTITY_HEADERS + HEADERS] or IDENTITY_HEADERS
        return self.choice([
            request.but(target=spelling + mark + query),
            request.but(target=request.target + ("&" if mark else "?") + self.choice(FIELDS)),
            request.but(method=self.choice(["POST", "PATCH", "PUT"])),
            request.but(body=request.body.replace(b"1", b"2", 1)),
            request.header(self.choice(present), self.choice(VALUES)),
            request.header(self.choice(present)),
            self.with_header(request),
            self.with_caller(self.with_header(request), profile),
            self.with_body(request, profile),
            self.with_key(request),
        ])  # fmt: skip

    def script(self, request: Request, number: int) -> Script:
        status = self.choice(STATUSES if self.chance(0.45) else [200, 201])
        headers = self.some(RESPONSE_HEADERS, 3)
        if 300 <= status < 400:
            path, mark, query = request.target.partition("?")
            places = [f"{path}/{mark}{query}", f"https://shop.test{request.target}", request.target, f"{path}?done"]
            # Frameworks respell a Location that is not a plain URI.
            valid = [place for place in places if re.fullmatch(r"(?!//)([\w/:.?&=+-]|%[0-9A-F]{2})*", place)]
            headers.append(("location", self.choice([*valid, "/done"])))
        for origin in request.values("Origin"):
            headers += [("access-control-allow-origin", self.choice([origin, "*"])), ("vary", "Origin")]
        if status == 204:
            return Script(status, tuple(headers), b"")
        media, body = self.choice([
            (JSON, json.dumps({"order": number}).encode()),
            ("application/octet-stream", self.randbytes(self.choice([0, 9, 9, 1500]))),
            ("text/plain; charset=utf-8", f"é {number}".encode()),
            ("text/event-stream", f"data: {number}\n\n".encode()),
        ])  # fmt: skip
        if self.chance(0.6 if request.values("Accept-Encoding") else 0.03):
            headers, body = [*headers, ("content-encoding", "gzip")], gzip.compress(body, mtime=0)
        return Script(status, (("content-type", media), *headers), body, stream=self.chance(0.15))
