"""Texts with URLs, for the tests of masking in both languages."""

from typing import Final

MASKED: Final = {
    "no postgres://ann:s3cret@db:5432/shop": "no postgres://ann:***@db:5432/shop",
    "redis://:p@ss#1@cache": "redis://:***@cache",
    "mysql://ann@azure:s3cret@db": "mysql://ann@azure:***@db",
    "url: /v1?page=3&key=0123456789abcdef (refused)": "url: /v1?page=3&key=*** (refused)",
    "'https://s3/a?X-Amz-Signature=ab%2F+/,;!*456789abc=&a[b]=0123456789abcdef'": "'https://s3/a?X-Amz-Signature=***&a[b]=***'",
    "https://shop/v1?key=0123456789abcde": "https://shop/v1?key=0123456789abcde",
    "https://shop:8080?to=ann@shop": "https://shop:8080?to=ann@shop",
    "https://shop:8080/users/ann@shop": "https://shop:8080/users/ann@shop",
    "s3://AKIA:ab/c+d@bucket/a": "s3://AKIA:***@bucket/a",
    "https://0123456789abcdef@git/a.git, http://0123456789abcdef:@api": "https://***@git/a.git, http://***:@api",
    "https://a-shop-with-a-long-name?to=ann@shop": "https://a-shop-with-a-long-name?to=ann@shop",
    "http://[::1]:80/ann@shop": "http://[::1]:80/ann@shop",
    "ssh://git@host:22 failed": "ssh://git@host:22 failed",
}
"""What each text becomes."""
HOSTILE: Final = ("://", "://a:", ":", "a:", "1", "?", "?a", "?a=", "&a=b", "=", "@", "/", "://a:b/")
"""Parts of matches, which a test repeats."""
