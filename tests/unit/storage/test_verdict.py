"""Each case of the verdict. Most examples also have the evidence of a later case, which loses."""

import pytest

from kavka.storage.integrity.survey import Damage
from kavka.storage.integrity.verdict import Case, Evidence, Place, Suspect, Verdict, find_case


def gap(place=Place.SEGMENT_END, *, size=0, last_offset=19, **facts):
    return Suspect(Damage(500, size, 10, last_offset, ""), place, **facts)


def garbage(place=Place.INSIDE, **facts):
    return gap(place, size=100, **facts)


def killed(**facts):
    return Evidence(is_clean=False, **facts)


def power_loss(**facts):
    return killed(lost_writes=True, **facts)


def gaps_below_five(since):
    return since < 5


END = Place.LOG_END
EXAMPLES = {
    Verdict.INTACT: [
        (Case.COMPLETE_LOG, gap(END), Evidence(recovery_point=10)),
        (Case.COMPLETE_LOG, gap(END), power_loss(high_watermark=11)),
        (Case.COMPLETE_SEGMENT, gap(last_offset=9, is_known=True), power_loss()),
    ],
    Verdict.VALID_GAP: [
        (Case.EXCUSED_GAP, gap(is_excused=True, is_witnessed=True), power_loss()),
        (Case.CLEANED_GAP, gap(), power_loss(cleaned_to=20)),
        (Case.CLEANABLE_GAP, gap(), Evidence(cleaned_to=19)),
        (Case.CLEANABLE_GAP, gap(), Evidence(was_compacted=True)),
        (Case.CLEANABLE_GAP, gap(), power_loss(is_compacted=True)),
        (Case.GAP_AMONG_OTHERS, gap(has_other_gaps=gaps_below_five), Evidence(recovery_point=5)),
    ],
    Verdict.TORN_TAIL: [
        (Case.UNFINISHED_APPEND, garbage(END), killed(high_watermark=10)),
        (Case.UNFLUSHED_BYTES, garbage(), power_loss(recovery_point=10)),
        (Case.UNFLUSHED_BYTES, garbage(Place.LAST_APPEND), killed(high_watermark=10)),
        (Case.UNFLUSHED_RECORDS, gap(is_witnessed=True), power_loss(cleaned_to=20)),
        (Case.UNFLUSHED_GAP, gap(), power_loss(recovery_point=19, is_compacted=True)),
        (Case.UNFLUSHED_GAP, gap(has_other_gaps=gaps_below_five), power_loss(recovery_point=5)),
    ],
    Verdict.DAMAGED: [
        (Case.DAMAGED_END, garbage(END), killed(high_watermark=11)),
        (Case.BYTES_AFTER_SHUTDOWN, garbage(END), Evidence()),
        (Case.BYTES_AFTER_SEGMENT, garbage(Place.SEGMENT_END, last_offset=9), power_loss()),
        (Case.KNOWN_DAMAGE, garbage(is_known=True), power_loss()),
        (Case.UNEXPLAINED_BYTES, garbage(), killed()),
        (Case.UNEXPLAINED_BYTES, garbage(), power_loss(recovery_point=11)),
        (Case.UNEXPLAINED_BYTES, garbage(Place.LAST_APPEND), killed(high_watermark=11)),
        (Case.UNEXPLAINED_BYTES, garbage(Place.LAST_APPEND), Evidence()),
    ],
    Verdict.MISSING: [
        (Case.MISSING_END, gap(END), power_loss(high_watermark=11, syncs_writes=True)),
        (Case.KNOWN_LOSS, gap(is_known=True, is_excused=True), power_loss()),
        (Case.VANISHED_RECORDS, gap(is_witnessed=True), Evidence(cleaned_to=20)),
        (Case.UNEXPLAINED_GAP, gap(last_offset=10), killed()),
        (Case.UNEXPLAINED_GAP, gap(), power_loss(recovery_point=20)),
        (
            Case.UNEXPLAINED_GAP,
            gap(is_beyond_compaction=lambda: True, has_other_gaps=gaps_below_five),
            Evidence(is_compacted=True),
        ),
    ],
}
ROWS = [(verdict, *example) for verdict, examples in EXAMPLES.items() for example in examples]


@pytest.mark.parametrize(("verdict", "case", "suspect", "evidence"), ROWS)
def test_case(verdict, case, suspect, evidence):
    assert find_case(suspect, evidence) is case
    assert case.verdict is verdict, case.reason


def test_every_case_has_an_example():
    assert {case.name for _, case, _, _ in ROWS} == set(Case.__members__)


def test_a_gap_that_the_checkpoint_explains_reads_no_segment():
    def read(*_):
        pytest.fail("a segment was read")

    suspect = gap(has_other_gaps=read, is_beyond_compaction=read)
    assert find_case(suspect, Evidence(cleaned_to=20)) is Case.CLEANED_GAP
