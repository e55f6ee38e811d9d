// What the tests of `lockstep predict` share: a training into "run", and its answers to files.
#pragma once

#include <sstream>
#include <string>
#include <vector>

#include "tests/cli/program_test.h"

namespace lockstep::cli {

inline constexpr const char* kDevice = " --set device=" LOCKSTEP_TEST_DEVICE;

/// The lines of a CSV file, each split at its commas.
inline std::vector<std::vector<std::string>> rows_of(const std::string& text) {
  std::vector<std::vector<std::string>> rows;
  std::istringstream lines(text);
  for (std::string line, cell; std::getline(lines, line);) {
    std::istringstream cells(line);
    for (rows.emplace_back(); std::getline(cells, cell, ',');) rows.back().push_back(cell);
  }
  return rows;
}

class Predict : public ProgramTest {
 protected:
  std::string train(const std::string& recipe, const std::string& words) const {
    return run("$L train " + recipe + kDevice + " --run-dir " + file("run") + " " + words);
  }
  [[nodiscard]] std::string answers(const std::string& asked, const std::string& ending = "csv") const {
    run("$L predict " + file("run") + " " + asked + " -o " + file("answers." + ending));
    return text_of(file("answers." + ending));
  }
};

}  // namespace lockstep::cli
