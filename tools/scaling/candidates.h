// The candidates of a choice, as choice.cpp judges them and choice_text.cpp describes them.
#pragma once

#include <string>
#include <vector>

#include "tools/scaling/study.h"

namespace lockstep::scaling {

enum class Standing {
  failed,
  no_faster,
  diverged,
  ended_early,
  worse,
  missed,
  not_sooner,
  undecided,
  approved
};

struct Candidate {
  const Point* point;
  std::size_t pairs = 0;  ///< the seeds that both it and the baseline have trained with
  Estimate gap = {};      ///< the larger of those of the best and the final value; positive is worse
  Estimate speedup = {};  ///< of the time to the target
  Standing standing = Standing::undecided;
};

/// What makes the trainings of one setting differ.
enum class Noise { seeds, arithmetic, nothing };

[[nodiscard]] const Point& baseline_of(const Study& study);
[[nodiscard]] double tolerance_of(const Study& study);
[[nodiscard]] Noise noise_of(const Study& study);
/// A compressor that gives way to a script's hook would only repeat the candidate without it.
[[nodiscard]] bool has_idle_compressor(const Point& point);
/// Returns the candidates in the order of the ladder.
[[nodiscard]] std::vector<Candidate> candidates_of(const Study& study);
/// Returns the candidate of this standing that reaches the target soonest, or null.
[[nodiscard]] const Candidate* soonest(const std::vector<Candidate>& candidates, Standing standing);
/// Returns why no candidate can be compared with the baseline, or an empty text.
[[nodiscard]] std::string baseline_problem(const Study& study);
/// Whether `open` may still be chosen over `approved`, which may be null.
[[nodiscard]] bool may_win(const Candidate& open, const Candidate* approved);

}  // namespace lockstep::scaling
