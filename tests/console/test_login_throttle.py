"""Backoff after failed login attempts."""

from kavka.management.http.passwords import LoginThrottle, WrongPasswords


class Clock:
    seconds = 0.0

    def __call__(self) -> float:
        return self.seconds


def test_each_wrong_password_after_the_fifth_doubles_the_wait() -> None:
    clock = Clock()
    attempts = LoginThrottle(clock)
    waits = []
    for _ in range(14):
        attempts.record_failure("alice", "192.0.2.1")
        waits.append(attempts.wait("alice", "192.0.2.1"))
    assert waits == [0, 0, 0, 0, 1, 2, 4, 8, 16, 32, 60, 60, 60, 60]
    clock.seconds = 59.0
    assert attempts.wait("alice", "192.0.2.1") == 1.0
    assert attempts.wait("alice", "192.0.2.2") == 0  # the real alice is at another address
    assert attempts.wait("bob", "192.0.2.1") == 0


def test_failures_across_usernames_throttle_the_address() -> None:
    attempts = LoginThrottle(Clock())
    for number in range(51):
        attempts.record_failure(f"user-{number}", "192.0.2.1")
    assert attempts.wait("another", "192.0.2.1") == 2.0
    assert attempts.wait("another", "192.0.2.2") == 0


def test_the_backoff_resets_after_a_success_or_a_quiet_period() -> None:
    clock = Clock()
    attempts = LoginThrottle(clock)
    for name in ("alice", "bob"):
        for _ in range(6):
            attempts.record_failure(name, "192.0.2.1")
    attempts.record_success("alice", "192.0.2.1")
    assert attempts.wait("alice", "192.0.2.1") == 0
    assert attempts.wait("bob", "192.0.2.1") == 2.0
    clock.seconds = 1000.0
    attempts.record_failure("bob", "192.0.2.1")
    assert attempts.wait("bob", "192.0.2.1") == 0


def test_the_number_of_tracked_clients_is_bounded() -> None:
    attempts = LoginThrottle(Clock())
    for number in range(12_000):
        attempts.record_failure("alice", f"address-{number}")
    assert len(attempts._failures) == 10_000


def test_the_remembered_wrong_passwords_are_bounded() -> None:
    wrong = WrongPasswords(Clock())
    for number in range(51):
        assert wrong.record_failure(bytes([number]), "192.0.2.1")
    assert not wrong.record_failure(b"\1", "192.0.2.1")
    assert wrong.record_failure(b"\0", "192.0.2.1")
    for number in range(1_000):
        wrong.record_failure(b"\0", f"address-{number}")
    assert wrong.record_failure(b"\0", "192.0.2.1")
