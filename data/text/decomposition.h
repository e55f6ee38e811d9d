// Unicode normalisation form D, under which an accented letter equals its base followed by the accent.
// Of form KD, it adds what keeps the meaning: width variants, Latin ligatures and the micro sign, but not
// "m²".
#pragma once

#include <string>
#include <string_view>

namespace lockstep::data {

/// Covers the Basic Multilingual Plane except the CJK compatibility ideographs. Combining marks are reordered
/// for European, Hebrew, Arabic, Indic, Thai and Japanese text.
[[nodiscard]] std::u32string decomposed(std::u32string_view text);

}  // namespace lockstep::data
