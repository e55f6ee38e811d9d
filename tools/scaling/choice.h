// `lockstep scale --choose`: which way to communicate reaches the uncompressed run's loss soonest.
//
// The study has one size. Its first curve is the uncompressed baseline, and the others are candidates. A
// candidate is compared with the baseline's training of the same seed, which removes most of the noise.
// docs/reference/scaling.md gives the rules.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "tools/scaling/study.h"

namespace lockstep::scaling {

/// The seeds of a choice without --seeds. Those after the third go only to candidates that are undecided.
inline constexpr int kMostChoiceSeeds = 5;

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
