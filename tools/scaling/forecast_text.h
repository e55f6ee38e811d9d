// The forecast of a study as text. Its numbers come from tools/forecast.
#pragma once

#include <string>
#include <vector>

#include "tools/report/escape.h"
#include "tools/scaling/study.h"

namespace lockstep::scaling {

/// Predicted points, and what other settings would bring at the last one. No tables for an empty outlook.
[[nodiscard]] std::vector<Table> outlook_tables(const Outlook& outlook);
/// Sentences: what would limit the last point of each mode, and what the best alternative is expected to
/// bring.
[[nodiscard]] std::vector<std::string> words_of(const Outlook& outlook);

}  // namespace lockstep::scaling
