// Draws the `mermaid` code blocks of a page. They remain text if the library cannot be loaded.
(() => {
  const blocks = document.querySelectorAll("code.language-mermaid");
  if (blocks.length === 0) return;
  const script = document.createElement("script");
  script.src = "https://cdn.jsdelivr.net/npm/mermaid@13.0.0/dist/mermaid.min.js";
  script.integrity = "sha384-TxQHtmX41zT7+Usuq2Lc2q3Scx8O5jnvSSzQp9Gc4i6ikEsihcZ8gi3eLehP3b5F";
  script.crossOrigin = "anonymous";
  script.onload = () => {
    const nodes = [...blocks].map((block) => {
      const diagram = document.createElement("div");
      diagram.className = "diagram";
      diagram.textContent = block.textContent;
      // An opaque background keeps the diagram readable in the dark themes.
      diagram.style.background = "white";
      block.parentElement.replaceWith(diagram);
      return diagram;
    });
    mermaid.initialize({ startOnLoad: false, theme: "neutral" });
    mermaid.run({ nodes });
  };
  document.head.append(script);
})();
