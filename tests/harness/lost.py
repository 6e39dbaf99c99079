"""The assertion for lost data. A suite that fails because of it is not run again."""

import sys

# The same number as `lost_code` in tests/harness/env.sh.
EXIT_CODE = 3


def assert_kept(holds, what):
    """Checks that acknowledged data still exists, or that servers have the same data."""
    if not holds:
        print(f"LOST: {what}", file=sys.stderr)
        sys.exit(EXIT_CODE)
