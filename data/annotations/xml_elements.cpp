#include "data/annotations/xml_elements.h"

#include <algorithm>
#include <array>
#include <charconv>
#include <cstdint>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/io/text_file.h"
#include "data/io/utf8.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kLongestXmlEntity = 10, kLongestXmlPath = 1024;
constexpr std::array<std::pair<std::string_view, char>, 5> kXmlEntities{
    {{"amp", '&'}, {"lt", '<'}, {"gt", '>'}, {"quot", '"'}, {"apos", '\''}}};

/// The character that `name` in "&name;" stands for; 0 if there is none.
std::uint32_t xml_entity(std::string_view name) {
  for (const auto& [known, character] : kXmlEntities)
    if (name == known) return static_cast<std::uint32_t>(character);
  if (!name.starts_with('#')) return 0;
  const bool hex = name.starts_with("#x");
  name.remove_prefix(hex ? 2 : 1);
  std::uint32_t value = 0;
  const auto parsed = std::from_chars(name.data(), name.data() + name.size(), value, hex ? 16 : 10);
  const bool is_character = value <= 0x10ffff && (value < 0xd800 || value > 0xdfff);
  return parsed.ptr == name.data() + name.size() && is_character ? value : 0;
}

/// An ampersand that starts no entity is kept: scripts write "salt & pepper".
void append_xml_text(std::string& text, std::string_view raw) {
  while (!raw.empty()) {
    const std::size_t end =
        raw[0] == '&' ? raw.substr(0, kLongestXmlEntity).find(';') : std::string_view::npos;
    const std::uint32_t value = end == std::string_view::npos ? 0 : xml_entity(raw.substr(1, end - 1));
    value != 0 ? append_code_point(text, value) : text.push_back(raw[0]);
    raw.remove_prefix(value != 0 ? end + 1 : 1);
  }
}

/// The text in UTF-8, if it is not UTF-8 already; otherwise empty.
std::string xml_as_utf8(std::string_view xml) {
  std::size_t at = 0;
  while (at < xml.size() && code_point_at(xml, at).bytes > 0) at += code_point_at(xml, at).bytes;
  if (at == xml.size()) return {};
  const std::string_view declaration = xml.substr(0, xml.find('>'));
  const std::size_t quote = declaration.find_first_of("\"'", declaration.find("encoding"));
  std::string text;
  if (quote != std::string_view::npos) {
    const std::string_view rest = declaration.substr(quote + 1);
    text = decoded(xml, std::string(rest.substr(0, rest.find_first_of("\"'"))));
  }
  return text.empty() ? decoded(xml, "ISO-8859-1") : text;
}

class XmlScanner {
 public:
  XmlScanner(std::string_view xml, const std::string& origin) : xml_(xml), origin_(origin) {}

  void scan(const XmlVisitor& visit) {
    for (std::size_t tag = xml_.find('<'); tag != std::string_view::npos; tag = xml_.find('<', at_)) {
      append_xml_text(text_, xml_.substr(at_, tag - at_));
      at_ = tag;
      if (skip("<!--")) {
        (void)take_until("-->");
      } else if (skip("<![CDATA[")) {
        text_ += take_until("]]>");
      } else if (skip("<?") || skip("<!")) {
        at_ = std::min(xml_.find_first_of("<>", at_), xml_.size());  // a document type holds further tags
      } else {
        scan_tag(visit);
      }
    }
    if (!path_.empty()) fail(fmt::format("the file ends inside <{}>", excerpt(innermost())));
  }

 private:
  [[noreturn]] void fail(const std::string& reason) const {
    throw Error(
        Fault::data,
        fmt::format("'{}', line {}: {}", origin_, 1 + std::ranges::count(xml_.substr(0, at_), '\n'), reason),
        "repair or remove the XML file");
  }

  [[nodiscard]] std::string innermost() const { return path_.substr(path_.rfind('/') + 1); }

  bool skip(std::string_view start) {
    const bool found = xml_.substr(at_).starts_with(start);
    if (found) at_ += start.size();
    return found;
  }

  std::string_view take_until(std::string_view end) {
    const std::size_t start = at_, found = xml_.find(end, at_);
    if (found == std::string_view::npos) fail(fmt::format("the closing {} is missing", end));
    at_ = found + end.size();
    return xml_.substr(start, found - start);
  }

  void scan_tag(const XmlVisitor& visit) {
    const bool closes = skip("</");
    if (!closes) ++at_;
    const std::size_t start = at_;
    const std::string name =
        to_lower_ascii(xml_.substr(start, xml_.find_first_of(" \t\r\n/>", start) - start));
    while (!skip(">")) {
      if (at_ == xml_.size()) fail("the file ends inside a tag");
      if (const char c = xml_[at_++]; c == '"' || c == '\'') (void)take_until({&c, 1});
    }
    if (!closes) {
      path_ += "/" + name;
      text_.clear();
      if (path_.size() > kLongestXmlPath) fail("the elements are nested too deeply");
      if (xml_[at_ - 2] != '/') return;
    }
    if (path_.empty() || innermost() != name) fail(fmt::format("unexpected </{}>", excerpt(name)));
    visit(path_, text_);
    path_.erase(path_.rfind('/'));
    text_.clear();
  }

  std::string_view xml_;
  const std::string& origin_;
  std::size_t at_ = 0;
  std::string path_, text_;
};

}  // namespace

void read_xml_elements(std::string_view xml, const std::string& origin, const XmlVisitor& visit) {
  const std::string converted = xml_as_utf8(xml);
  XmlScanner(converted.empty() ? xml : converted, origin).scan(visit);
}

}  // namespace lockstep::data
