#include "tests/support/paths.h"

namespace lockstep {

std::string source_path(const std::string& relative) { return LOCKSTEP_SOURCE_DIR "/" + relative; }
std::string build_path(const std::string& relative) { return LOCKSTEP_BUILD_DIR "/" + relative; }
std::string reference_data(const std::string& relative) { return LOCKSTEP_REFERENCE_DATA "/" + relative; }
std::string mpiexec_path() { return LOCKSTEP_MPIEXEC; }

}  // namespace lockstep
