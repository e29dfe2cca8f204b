"""The sources of the broker's standing problems, which DescribeHealth reports."""
