// `lockstep scale --choose`: which way to communicate reaches the uncompressed run's loss soonest.
//
// The study has one size. Its first curve is the uncompressed baseline, and the others are candidates. A
// candidate is compared with the baseline's training of the same seed, which removes most of the noise.
// docs/reference/scaling.md gives the rules.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "analysis/scaling/study.h"

namespace lockstep::scaling {

/// The seeds of a choice without --seeds. Those after the third go only to candidates that are undecided.
inline constexpr int kMostChoiceSeeds = 5;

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
  Estimate speedup = {};  ///< of the time to the target, in the `reached` pairs in which both got there
  std::size_t reached = 0;
  Standing standing = Standing::undecided;
};

/// What makes the trainings of one setting differ.
enum class Noise { seeds, arithmetic, nothing };

/// Returns the settings of the default candidates. A rule divides the ranks into `groups`.
[[nodiscard]] std::vector<std::vector<std::string>> choice_ladder(int ranks, int groups, bool of_script);
[[nodiscard]] const Point& baseline_of(const Study& study);
[[nodiscard]] double tolerance_of(const Study& study);
[[nodiscard]] Noise noise_of(const Study& study);
/// Whether `point` has a relaxed synchronisation rule and only one seed, which is too few to approve it.
[[nodiscard]] bool lacks_other_seeds(const Study& study, const Point& point);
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

/// Whether a candidate has saved 10 % of the step time in any round of the timed launches.
[[nodiscard]] bool is_worth_training(const Study& study, const Point& point);
/// Returns the index of the point that needs the next training, or nothing once the choice is made or has
/// used all `seeds`.
[[nodiscard]] std::optional<std::size_t> next_choice_training(const Study& study, int seeds);
/// Returns, by curve, how many trainings it will probably have when the choice is made.
[[nodiscard]] std::vector<std::size_t> likely_trainings(const Study& study, int seeds);
/// Whether a candidate's training with the seed of index `seed` is too far behind the baseline to continue.
[[nodiscard]] bool is_hopeless(const Study& study, std::size_t seed, const std::vector<TimedValue>& curve);
/// Sets the time to the target of all trainings, from their curves.
void apply_choice_target(Study& study);

/// The settings to use, which may be none; nothing if the choice is undecided.
[[nodiscard]] std::optional<std::vector<std::string>> chosen_settings(const Study& study);
/// A short name for tables and legends: "local_sgd, period=4, int4".
[[nodiscard]] std::string choice_name(std::vector<std::string> settings);
[[nodiscard]] Table choice_table(const Study& study);
/// The conclusion, in a few sentences.
[[nodiscard]] std::string choice_text(const Study& study);
/// What the table's columns mean.
[[nodiscard]] std::string choice_method(const Study& study);

}  // namespace lockstep::scaling
