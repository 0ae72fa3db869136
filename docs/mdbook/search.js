// Orders the results of mdBook's search by page.
//
// mdBook scores each section alone, so short sections that repeat one word of a question fill the list.
// Here a page is scored by Okapi BM25 over all its sections, and its best section stands for it.
/* global elasticlunr */
"use strict";

(() => {
  // BM25's constants k1 and b.
  const SATURATION = 2;
  const LENGTH_NORMALIZATION = 0.75;
  // A title is a section's heading. Every section's breadcrumbs have the page's name from SUMMARY.md.
  const FIELD_WEIGHTS = { title: 5, breadcrumbs: 1, body: 1 };
  // A keyword counts like this many occurrences in the page's first section.
  const KEYWORD_WEIGHT = 20;
  // The part of a page's score that comes from its best section, which has the words close together.
  const SECTION_WEIGHT = 0.3;
  const FOR_CONTRIBUTORS = /^(protocol\/|develop\/|repository\/[A-Z])/;
  const CONTRIBUTOR_WEIGHT = 0.6;

  const pageOf = (section) => window.search.doc_urls[section].split("#")[0];

  function add(counts, key, amount) {
    counts.set(key, (counts.get(key) ?? 0) + amount);
  }

  /** The first section of each page that has a term among its keywords. */
  function sectionsWithKeyword(index, term) {
    const hasTerm = (keywords) => index.pipeline.run(elasticlunr.tokenizer(keywords)).includes(term);
    const pages = Object.keys(window.pageKeywords).filter((page) => hasTerm(window.pageKeywords[page]));
    return pages.map((page) => String(window.search.doc_urls.findIndex((url) => url.startsWith(`${page}.html`))));
  }

  /** The weighted number of times that a term occurs in each group of sections. */
  function frequencies(index, term, groupOf) {
    const counts = new Map();
    for (const [field, weight] of Object.entries(FIELD_WEIGHTS)) {
      // The index has the square root of each count.
      for (const [section, { tf }] of Object.entries(index.index[field].getDocs(term))) {
        add(counts, groupOf(section), weight * tf * tf);
      }
    }
    for (const section of sectionsWithKeyword(index, term)) {
      add(counts, groupOf(section), KEYWORD_WEIGHT);
    }
    return counts;
  }

  /** Scores the groups of sections that have any of the terms. */
  function bm25(index, terms, groupOf) {
    const lengths = new Map();
    let totalLength = 0;
    for (const section of window.search.doc_urls.keys()) {
      const length = index.documentStore.getFieldLength(section, "body");
      add(lengths, groupOf(String(section)), length);
      totalLength += length;
    }
    const averageLength = totalLength / lengths.size;

    const scores = new Map();
    for (const term of terms) {
      const counts = frequencies(index, term, groupOf);
      const rarity = Math.log(1 + (lengths.size - counts.size + 0.5) / (counts.size + 0.5));
      for (const [group, count] of counts) {
        const length = 1 - LENGTH_NORMALIZATION + (LENGTH_NORMALIZATION * lengths.get(group)) / averageLength;
        add(scores, group, (rarity * count * (SATURATION + 1)) / (count + SATURATION * length));
      }
    }
    return scores;
  }

  const searchSections = elasticlunr.Index.prototype.search;

  elasticlunr.Index.prototype.search = function (query, options) {
    const terms = this.pipeline.run(elasticlunr.tokenizer(query));
    const sectionScores = bm25(this, terms, (section) => section);
    const pageScores = bm25(this, terms, pageOf);
    const score = ({ ref }) => {
      const page = pageOf(ref);
      const ofSection = SECTION_WEIGHT * (sectionScores.get(ref) ?? 0);
      const ofPage = (1 - SECTION_WEIGHT) * (pageScores.get(page) ?? 0);
      return (ofSection + ofPage) * (FOR_CONTRIBUTORS.test(page) ? CONTRIBUTOR_WEIGHT : 1);
    };

    const results = searchSections.call(this, query, options);
    for (const ref of terms.flatMap((term) => sectionsWithKeyword(this, term))) {
      if (!results.some((result) => result.ref === ref)) {
        results.push({ ref, score: 0, doc: this.documentStore.getDoc(ref) });
      }
    }
    // The sort is stable, so sections that match only the beginning of a word keep mdBook's order.
    results.sort((a, b) => score(b) - score(a));
    const best = new Map();
    const others = [];
    for (const result of results) {
      if (best.has(pageOf(result.ref))) {
        others.push(result);
      } else {
        best.set(pageOf(result.ref), result);
      }
    }
    return [...best.values(), ...others];
  };

  // A result's page highlights each word of the query, which for "a" or "I" would be every such letter.
  const resultList = document.getElementById("mdbook-searchresults");
  new MutationObserver(() => {
    for (const link of resultList.querySelectorAll("a")) {
      const url = new URL(link.href);
      const query = url.searchParams.get("highlight");
      const words = elasticlunr.tokenizer(query).filter(elasticlunr.stopWordFilter);
      url.search = `highlight=${encodeURIComponent(words.join(" "))}`;
      link.href = url.href;
    }
  }).observe(resultList, { childList: true });
})();
