// What a reader must know before trusting the figures of a study.
#pragma once

#include <string>
#include <vector>

#include "analysis/scaling/study.h"

namespace lockstep::scaling {

/// Ways in which the measurement differs from real training on separate hardware: emulated steps, simulated
/// stragglers, emulated hosts, shared cores and GPUs. Every table, figure and file repeats them.
[[nodiscard]] std::vector<std::string> disclosures_of(const Study& study);

/// Weaker limits: missing points, drift, background load, and the notes of the study.
[[nodiscard]] std::vector<std::string> caveats_of(const Study& study);

/// Names the points whose figures have no confidence interval; empty if there are none.
[[nodiscard]] std::string unrepeated_text(const Study& study);

/// Whether launches that are compared with each other come from different invocations of `lockstep scale`.
[[nodiscard]] bool spans_invocations(const Study& study);

}  // namespace lockstep::scaling
