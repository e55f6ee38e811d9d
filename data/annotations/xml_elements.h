// A reader for the XML of annotation tools: elements and their text, with comments, CDATA and the predefined
// and numeric entities. Attributes and document types are skipped, so no other entity is ever expanded.
#pragma once

#include <functional>
#include <string>
#include <string_view>

namespace lockstep::data {

/// `element` is the path from the root in lower case: "/annotation/size/width". `text` is in UTF-8, and is
/// what follows the element's last child.
using XmlVisitor = std::function<void(const std::string& element, const std::string& text)>;

/// Visits each element at its end. Throws Fault::data, naming `origin` and the line, if the tags do not nest.
void read_xml_elements(std::string_view xml, const std::string& origin, const XmlVisitor& visit);

}  // namespace lockstep::data
