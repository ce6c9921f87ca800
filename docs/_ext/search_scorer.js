// Ranks search results (html_search_scorer). By default, Sphinx scores a page by its best single
// word, so most pages tie and are listed alphabetically. Here, a page that has all the words
// gains for each one in its headings and index entries. Rare words count more than common ones.
var Scorer = {
  // Sphinx requires all of its weights. Objects rank below a guide that matches well.
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  score([page, , , , score, , kind]) {
    if (kind !== "text") return score;
    const words = Scorer.stem(new URLSearchParams(location.search).get("q") ?? "");
    const phrases = Scorer.listPhrases(page);
    const total = Scorer.weigh(words) || 1;
    const share = (found) => Scorer.weigh(words.filter((word) => found.includes(word))) / total;
    // Of two phrases with the same words of the query, the one with fewer others is closer.
    const inOnePhrase = Math.max(0, ...phrases.map((each) => share(each) - each.length / 100));
    const isGuide = /^(start|administer|operate|sell)\//.test(page);
    return 5 + 15 * inOnePhrase + 10 * share(phrases.flat()) + (isGuide ? 3 : 0);
  },

  stem(text) {
    const words = splitQuery(text.toLowerCase()).filter((word) => !stopwords.has(word));
    const stemmer = new Stemmer();
    return words.map((word) => stemmer.stemWord(word));
  },

  // Returns the stemmed words of each heading and index entry of a page.
  listPhrases(page) {
    const { docnames, alltitles, indexentries } = Search._index;
    return [...Object.entries(alltitles), ...Object.entries(indexentries)]
      .filter(([, places]) => places.some(([number]) => docnames[number] === page))
      .map(([phrase]) => Scorer.stem(phrase));
  },

  // Returns the sum of the words' inverse document frequencies.
  weigh(words) {
    const { docnames, terms } = Search._index;
    const weigh = (word) => Math.log(1 + docnames.length / (terms[word]?.length || 1));
    return words.reduce((sum, word) => sum + weigh(word), 0);
  },
};
