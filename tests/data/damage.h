// Seeded damage for parser tests.
#pragma once

#include <random>
#include <string>

#include <gtest/gtest.h>

#include "core/error.h"

namespace lockstep::data {

/// Calls `parse` with truncated and corrupted copies of `intact`. It must succeed or throw Fault::data.
template <class Parse>
void expect_survives_damage(const std::string& intact, const Parse& parse, int trials = 150) {
  std::mt19937 random(7);
  for (int trial = 0; trial < trials; ++trial) {
    std::string bytes = intact;
    // Bytes from the file itself keep text formats plausible.
    const char replacement = trial % 2 == 0 ? intact[random() % intact.size()] : static_cast<char>(random());
    bytes[random() % bytes.size()] = replacement;
    if (trial % 5 == 0) bytes.resize(random() % bytes.size());
    try {
      parse(bytes);
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::data) << "trial " << trial << ": " << error.what();
    }
  }
}

}  // namespace lockstep::data
