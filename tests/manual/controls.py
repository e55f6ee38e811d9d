#!/usr/bin/env python3
"""Tests of the manual's test that need neither root nor a build. Every page must also parse."""

import contextlib
import random
import unittest

from installations import require_in_guide
from pages import PageError, missing_line, parse, split_commands
from run import read_pages
from shell import ROOT


class Pages(unittest.TestCase):
    def test_every_page_parses_and_repeats_only_tested_installation_commands(self):
        for page in read_pages([]):
            for block in page.blocks:
                require_in_guide(block)

    def test_installation_command_that_is_not_in_the_guide_is_rejected(self):
        (block,) = parse("<!-- test: installs source -->\n```sh\npip install torhc\n```", "a.md")
        self.assertRaisesRegex(PageError, "a.md:2: .* `pip install torhc`", require_in_guide, block)

    def test_block_that_would_silently_not_run_is_rejected(self):
        for text, problem in [
            ("```\nls\n```", "language"),
            ("```bash\nls\n```", "language"),
            ("```yaml\na: 1\n```", "nothing uses"),
            ("<!-- test: skip -->\n```sh\n```", "needs a value"),
            ("<!-- test: skpi why -->\n```sh\n```", "unknown marker"),
            ("<!-- test: only whele -->\n```sh\n```", "unknown installation"),
            ("<!-- test: gpu -->\nText.\n```sh\n```", "between"),
            ("<!-- test: gpu -->", "no block"),
            ("```sh\nls", "not closed"),
        ]:
            self.assertRaisesRegex(PageError, problem, parse, text, "a.md")

    def test_commands_may_span_lines_and_the_exit_codes_are_those_of_the_last(self):
        commands = [
            "a \\\n  b\n",
            "cat <<END\n# kept\nEND\n",
            "for i in 1; do\n  c\ndone  # it's done\n",
        ]
        (block,) = parse(
            "<!-- test: exit 75 0 -->\n```sh\n# comment\n\n" + "".join(commands) + "```", "a.md"
        )
        self.assertEqual(block.commands(), list(zip(commands, [0, 75, 0])))
        self.assertRaisesRegex(
            PageError, "not a complete command", split_commands, "echo 'a\n", "a.md"
        )

    def test_damaged_page_is_parsed_or_rejected(self):
        lines, generator = (ROOT / "README.md").read_text().splitlines(), random.Random(0)
        for _ in range(300):
            text = "\n".join(each for each in lines if generator.random() > 0.05)
            with contextlib.suppress(PageError):
                for block in parse(text, "a.md"):
                    self.assertIn(block.text, text)


class Output(unittest.TestCase):
    PRINTED = "banner\nranks   2 on n1\nloss 0.25, 1e-05, 3 s\nhash 00ff00ff00ff00ff\n"

    def test_measurements_spacing_and_marked_texts_may_differ(self):
        for shown, varying in [
            ("ranks 2 on n1\nloss 12.5, 0.1, 3 s\n...\nhash 0123456789abcdef", []),
            ("ranks ... n1\nloss ...", []),
            ("ranks 2 on n7", ["n7"]),
            ("ranks 2 in the rack", ["/in.*/"]),
            ("loss 1, 2, 4 s", ["numbers"]),
        ]:
            self.assertIsNone(missing_line(shown, self.PRINTED, varying), shown)

    def test_words_integers_and_the_order_may_not(self):
        for shown in (
            "ranks 4 on n1",
            "rank 2 on n1",
            "ranks 2",
            "loss nan, 1e-05, 3 s",
            "ranks ...\nbanner",
            "banner\nbanner",
        ):
            self.assertEqual(missing_line(shown, self.PRINTED, []), shown.splitlines()[-1])


if __name__ == "__main__":
    unittest.main()
