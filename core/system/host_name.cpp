#include "core/system/host_name.h"

#include <unistd.h>

#include <array>

namespace lockstep {

std::string this_host() {
  std::array<char, 256> name{};
  ::gethostname(name.data(), name.size() - 1);
  return name.data();
}

}  // namespace lockstep
