"""When a lane of sums observes its calls, in order to find their gradients (survey.py).

If a compressor is likely, the first observation begins with the lane, and runs while `auto` is
still timing the steps. Otherwise it follows the selection. All members count the same rounds.
"""

from __future__ import annotations

from collections.abc import Callable

from .survey import Survey

# An observation begins within the first of these rounds, and has to see accumulators being cleared.
BLIND_ROUNDS, RECORDED_ROUNDS = 2, 2
# It is repeated after this many rounds, or once so many in a row have had unexpected calls.
PERIOD, FIRST_PATIENCE = 1000, 8


class Observation:
    def __init__(self, new_survey: Callable[[], Survey], is_likely: bool) -> None:
        self.new_survey = new_survey
        self.survey: Survey | None = None
        # The number of this round in an observation, or 0. Two steps precede the first round.
        self.round = BLIND_ROUNDS if is_likely else 0
        self.next_round = 0  # of the lane, in which to observe again
        self.patience = FIRST_PATIENCE  # doubles each time
        self.usual_round = 0  # the lane's last one without a call that all members have doubted

    @property
    def is_running(self) -> bool:
        return self.round > 0

    @property
    def can_trace(self) -> bool:
        """Returns whether the calls of this round may follow a traced pass."""
        return self.round >= BLIND_ROUNDS

    @property
    def recording(self) -> Survey | None:
        """Returns the survey if this round counts for it."""
        return self.survey if self.round > BLIND_ROUNDS else None

    def advance(self) -> None:
        """Continues a running observation with the lane's next round, or completes it."""
        if self.round == BLIND_ROUNDS + RECORDED_ROUNDS:
            self.round = 0
        elif self.round:
            self._observe_next_round()

    def _observe_next_round(self) -> None:
        self.survey = self.survey or self.new_survey()
        self.round += 1

    def cancel(self) -> None:
        self.round, self.survey = 0, None

    def take_complete(self, lane_round: int) -> Survey | None:
        """Returns the survey once it is complete, and plans the next observation."""
        if self.is_running or self.survey is None:
            return None
        survey, self.survey = self.survey, None
        self.usual_round, self.next_round = lane_round, lane_round + PERIOD
        return survey

    def begin_if_due(self, lane_round: int) -> None:
        """Observes again at `next_round`, or after `patience` rounds with unexpected calls."""
        if self.is_running:
            return
        if lane_round - self.usual_round >= self.patience:
            self.next_round, self.patience = 0, 2 * self.patience
        if lane_round >= self.next_round:
            self._observe_next_round()
