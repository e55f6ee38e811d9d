// A rotation of 256 values that spreads outliers over the block, so that a block's scale fits all its values:
// fixed random signs, then 16 Walsh-Hadamard transforms of 16 values each (the columns of a 16 x 16 square),
// row r turned by r lanes, and the transforms again. After the turn every column holds one value of each
// former column, so each result mixes all 256. It costs 8 additions a value, like one transform of 256, but
// no transposition. All factors are powers of two: small integers stay exact.
#pragma once

#include <cstdint>

namespace lockstep::comm {

inline constexpr int kRotated = 256, kMostRotated = 4;

/// out = rotated x; out may be x.
void rotate(const float* x, float* out);
/// out = x rotated back; out may be x.
void rotate_back(const float* x, float* out);
/// Replaces up to kMostRotated blocks of integers below 128 by 16 times their rotate_back(), twice as fast.
void rotate_back(std::int16_t* codes, std::int64_t blocks);

}  // namespace lockstep::comm
