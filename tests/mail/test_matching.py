"""The differences that a search ignores, and those that it keeps."""

import pytest

from pfspark.mail.matching import fold, has_words


@pytest.mark.parametrize(
    ("word", "text"),
    [
        ("cafe", "CAF\u00c9"), ("caf\u00e9", "cafe\u0301"), ("lodz", "\u0141\u00f3d\u017a"), ("istanbul", "\u0130stanbul"),
        ("office", "o\ufb03ce"), ("abc", "\uff21\uff22\uff23"), ("\u03bf\u03c2", "\u039f\u03a3A"), ("hyphen", "hy\u00adphen"),
        ('"it\'s"', "\u201cit\u2019s\u201d"), ("list price", "list\r\n\t price"), ("10 %", "10\u00a0%"), (" end ", "the end"),
    ],
)  # fmt: skip
def test_word_is_found(word, text):
    assert has_words([fold(word)], [None, text])


@pytest.mark.parametrize(
    ("word", "texts"),
    [("list price", ["listprice"]), ("a b", ["a", "b"]), (" end ", ["bend"]), ("\u304b", ["\u304c"]), ("\uac00", ["\uac01"])],
)
def test_word_is_not_found(word, texts):
    assert not has_words([fold(word)], texts)
