#include "comm/failure/symbols.h"

#include <cxxabi.h>
#include <dlfcn.h>
#include <elf.h>
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <memory>

namespace lockstep::comm {

namespace {

template <class T>
std::vector<T> read_table(std::ifstream& file, std::uint64_t offset, std::uint64_t bytes) {
  std::vector<T> table(bytes / sizeof(T));
  file.seekg(static_cast<std::streamoff>(offset));
  file.read(reinterpret_cast<char*>(table.data()), static_cast<std::streamsize>(table.size() * sizeof(T)));
  if (!file) table.clear();
  return table;
}

/// The sections of an ELF file for this kind of machine; none when it is something else.
std::vector<Elf64_Shdr> sections_of(std::ifstream& file, bool& fixed) {
  const std::vector<Elf64_Ehdr> head = read_table<Elf64_Ehdr>(file, 0, sizeof(Elf64_Ehdr));
  if (head.empty() || std::memcmp(head[0].e_ident, ELFMAG, SELFMAG) != 0 ||
      head[0].e_ident[EI_CLASS] != ELFCLASS64) {
    return {};
  }
  fixed = head[0].e_type == ET_EXEC;
  return read_table<Elf64_Shdr>(file, head[0].e_shoff, head[0].e_shnum * sizeof(Elf64_Shdr));
}

std::string demangled(const std::string& name) {
  int status = 0;
  const std::unique_ptr<char, void (*)(void*)> text(
      abi::__cxa_demangle(name.c_str(), nullptr, nullptr, &status), std::free);
  return status == 0 && text != nullptr ? text.get() : name;
}

/// Takes away what stands between `open` and its `close`, at every depth.
std::string without(const std::string& text, char open, char close) {
  std::string kept;
  int depth = 0;
  for (const char c : text) {
    if (c == open) ++depth;
    if (depth == 0) kept += c;
    if (c == close && depth > 0) --depth;
  }
  return kept;
}

void erase_all(std::string& text, std::string_view word) {
  for (auto at = text.find(word); at != std::string::npos; at = text.find(word, at))
    text.erase(at, word.size());
}

}  // namespace

std::string short_name(const std::string& demangled_name) {
  std::string text = demangled_name;
  erase_all(text, "(anonymous namespace)::");
  // Brackets of operators are no brackets.
  if (text.find("operator") == std::string::npos) text = without(text, '<', '>');
  text = without(text, '(', ')');
  text = without(text, '[', ']');
  erase_all(text, "::{lambda#1}");
  erase_all(text, " const");
  text.erase(text.find_last_not_of(' ') + 1);
  const auto type = text.rfind(' ');  // of what a template returns
  if (type != std::string::npos && text.find("operator") == std::string::npos) text.erase(0, type + 1);
  return text.empty() ? demangled_name : text;
}

const Symbols::Module& Symbols::module(const std::string& path, std::uint64_t base) {
  for (const Module& each : modules_) {
    if (each.path == path) return each;
  }
  Module& added = modules_.emplace_back();
  added.path = path;
  std::ifstream file(path, std::ios::binary);
  bool fixed = false;
  const std::vector<Elf64_Shdr> sections = sections_of(file, fixed);
  added.base = fixed ? 0 : base;
  for (const Elf64_Shdr& section : sections) {
    if ((section.sh_type != SHT_SYMTAB && section.sh_type != SHT_DYNSYM) ||
        section.sh_link >= sections.size())
      continue;
    const Elf64_Shdr& names = sections[section.sh_link];
    const std::vector<char> text = read_table<char>(file, names.sh_offset, names.sh_size);
    for (const Elf64_Sym& each : read_table<Elf64_Sym>(file, section.sh_offset, section.sh_size)) {
      if (ELF64_ST_TYPE(each.st_info) != STT_FUNC || each.st_size == 0 || each.st_name >= text.size())
        continue;
      added.symbols.push_back({each.st_value, each.st_value + each.st_size, text.data() + each.st_name});
    }
  }
  std::ranges::sort(added.symbols, {}, &Symbol::first);
  return added;
}

std::string Symbols::name(const void* address) {
  Dl_info info{};
  if (dladdr(address, &info) == 0 || info.dli_fname == nullptr) return fmt::format("{}", address);
  const bool own = std::strchr(info.dli_fname, '/') == nullptr;  // as it was called, perhaps found by PATH
  const Module& from =
      module(own ? "/proc/self/exe" : info.dli_fname, reinterpret_cast<std::uint64_t>(info.dli_fbase));
  const std::uint64_t at = reinterpret_cast<std::uint64_t>(address) - from.base;
  const auto behind = std::ranges::upper_bound(from.symbols, at, {}, &Symbol::first);
  if (behind != from.symbols.begin() && at < std::prev(behind)->end)
    return short_name(demangled(std::prev(behind)->mangled));
  return fmt::format("{}+{:#x}", std::filesystem::path(info.dli_fname).filename().string(), at);
}

}  // namespace lockstep::comm
