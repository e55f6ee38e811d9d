// Resolves addresses to function names for stack traces. Most functions have internal linkage and are unknown
// to the dynamic linker, so they are looked up in the binary's symbol table.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

namespace lockstep::comm {

/// Strips arguments, template arguments and anonymous namespaces from a demangled name.
[[nodiscard]] std::string short_name(const std::string& demangled);

class Symbols {
 public:
  /// "lockstep::comm::MpiTransport::move" for an address in a function. Without a symbol it returns
  /// "libmpi.so.40+0x5c3a0", which addr2line can resolve.
  [[nodiscard]] std::string name(const void* address);

 private:
  struct Symbol {
    std::uint64_t first = 0, end = 0;  ///< addresses relative to the module
    std::string mangled;
  };
  struct Module {
    std::string path;
    std::uint64_t base = 0;
    std::vector<Symbol> symbols;  ///< sorted by address
  };
  [[nodiscard]] const Module& module(const std::string& path, std::uint64_t base);
  std::vector<Module> modules_;
};

}  // namespace lockstep::comm
