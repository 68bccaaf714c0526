// The ports of a Compose file: English, then Portuguese, Spanish and Greek.
import type { Texts } from ".";

export const texts = {
  "Published ports": ["Portas publicadas", "Puertos publicados", "Δημοσιευμένες θύρες"],
  "Published port": ["Porta publicada", "Puerto publicado", "Δημοσιευμένη θύρα"],
  "Publish a port": ["Publicar uma porta", "Publicar un puerto", "Δημοσίευση θύρας"],
  "No TCP or UDP port is published.": [
    "Nenhuma porta TCP ou UDP está publicada.",
    "No hay ningún puerto TCP o UDP publicado.",
    "Δεν έχει δημοσιευτεί καμία θύρα TCP ή UDP.",
  ],
  "Port in the container": ["Porta no contentor", "Puerto en el contenedor", "Θύρα στο κοντέινερ"],
  "One port, or a range such as {example}.": [
    "Uma porta, ou um intervalo como {example}.",
    "Un puerto, o un intervalo como {example}.",
    "Μία θύρα ή ένα εύρος όπως {example}.",
  ],
  "Empty: a free one. Ports outside 20000 to 29999 need an operator.": [
    "Vazio: uma porta livre. As portas fora de 20000 a 29999 precisam de um operador.",
    "Vacío: uno libre. Los puertos fuera de 20000 a 29999 necesitan un operador.",
    "Κενό: μια ελεύθερη. Οι θύρες εκτός 20000 έως 29999 χρειάζονται χειριστή.",
  ],
  "Replace the networks": ["Substituir as redes", "Sustituir las redes", "Αντικατάσταση των δικτύων"],
  Served: ["Em serviço", "En servicio", "Σε λειτουργία"],
} satisfies Texts;
