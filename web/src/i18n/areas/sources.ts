// Git repositories and newer versions: English, then Portuguese, Spanish and Greek.
import type { Texts } from ".";

export const texts = {
  "Warn the project": ["Avisar o projeto", "Avisar al proyecto", "Ειδοποίηση του έργου"],
  "Rehearse and deploy it in the update window": [
    "Ensaiar e implementar na janela de atualização",
    "Ensayarla y desplegarla en la ventana de actualización",
    "Δοκιμή και ανάπτυξη στο παράθυρο ενημερώσεων",
  ],
  "Do not look for one": ["Não procurar", "No buscarla", "Να μη γίνεται αναζήτηση"],
  "Not deployed yet": ["Ainda não implementada", "Aún no desplegada", "Δεν έχει αναπτυχθεί ακόμη"],
  "Being deployed": ["A ser implementada", "Desplegándose", "Αναπτύσσεται"],
  "The update has failed": ["A atualização falhou", "La actualización ha fallado", "Η ενημέρωση απέτυχε"],
  "Pushed before, and left out": [
    "Já enviada, e ignorada",
    "Ya enviada, y omitida",
    "Έχει ήδη σταλεί, και παραλείπεται",
  ],
  "Empty: the stored one is used, if the server is the same.": [
    "Vazio: é usado o valor guardado, se o servidor for o mesmo.",
    "Vacío: se usa el valor guardado, si el servidor es el mismo.",
    "Κενό: χρησιμοποιείται το αποθηκευμένο, αν ο διακομιστής είναι ο ίδιος.",
  ],
  "Git repository": ["Repositório git", "Repositorio git", "Αποθετήριο git"],
  "Git commit": ["Commit git", "Commit de git", "Commit του git"],
  Branch: ["Ramo", "Rama", "Κλάδος"],
  "Empty: the repository's default branch.": [
    "Vazio: o ramo predefinido do repositório.",
    "Vacío: la rama predeterminada del repositorio.",
    "Κενό: ο προεπιλεγμένος κλάδος του αποθετηρίου.",
  ],
  "Directory or Compose file in the repository": [
    "Diretório ou ficheiro Compose no repositório",
    "Directorio o archivo Compose en el repositorio",
    "Κατάλογος ή αρχείο Compose στο αποθετήριο",
  ],
  "Access token": ["Token de acesso", "Token de acceso", "Διακριτικό πρόσβασης"],
  "Private deploy key": ["Chave privada de implementação", "Clave privada de despliegue", "Ιδιωτικό κλειδί ανάπτυξης"],
  "Host key of the git server": ["Chave do servidor git", "Clave del servidor git", "Κλειδί του διακομιστή git"],
  "Empty: the first key that the server presents is pinned.": [
    "Vazio: é fixada a primeira chave que o servidor apresentar.",
    "Vacío: se fija la primera clave que presente el servidor.",
    "Κενό: καρφιτσώνεται το πρώτο κλειδί που παρουσιάζει ο διακομιστής.",
  ],
  "Use a git repository": ["Usar um repositório git", "Usar un repositorio git", "Χρήση αποθετηρίου git"],
  "Deploy newer commits in the update window": [
    "Implementar os commits mais recentes na janela de atualização",
    "Desplegar los commits más recientes en la ventana de actualización",
    "Ανάπτυξη νεότερων commit στο παράθυρο ενημερώσεων",
  ],
  "Change the source": ["Alterar a origem", "Cambiar el origen", "Αλλαγή της πηγής"],
  "After you save, automatic updates run with your permissions.": [
    "Depois de guardar, as atualizações automáticas são executadas com as suas permissões.",
    "Después de guardar, las actualizaciones automáticas se ejecutan con sus permisos.",
    "Μετά την αποθήκευση, οι αυτόματες ενημερώσεις εκτελούνται με τα δικαιώματά σας.",
  ],
  "If there is a newer version": [
    "Se houver uma versão mais recente",
    "Si hay una versión más reciente",
    "Αν υπάρχει νεότερη έκδοση",
  ],
  "Look for a newer version": [
    "Procurar uma versão mais recente",
    "Buscar una versión más reciente",
    "Αναζήτηση νεότερης έκδοσης",
  ],
  "Forget the repository": ["Esquecer o repositório", "Olvidar el repositorio", "Αφαίρεση του αποθετηρίου"],
  "Source of new versions": ["Origem das novas versões", "Origen de las nuevas versiones", "Πηγή νέων εκδόσεων"],
  "With the permissions of": ["Com as permissões de", "Con los permisos de", "Με τα δικαιώματα του χρήστη"],
  "Newer versions": ["Versões mais recentes", "Versiones más recientes", "Νεότερες εκδόσεις"],
  "No newer version is known.": [
    "Não se conhece nenhuma versão mais recente.",
    "No se conoce ninguna versión más reciente.",
    "Δεν είναι γνωστή νεότερη έκδοση.",
  ],
} satisfies Texts;
