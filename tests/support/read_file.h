// The whole of a small file; empty when it is not there.
#pragma once

#include <fstream>
#include <iterator>
#include <string>

namespace lockstep {

inline std::string read_all(const std::string& file) {
  std::ifstream in(file, std::ios::binary);
  return {std::istreambuf_iterator<char>(in), {}};
}

}  // namespace lockstep
